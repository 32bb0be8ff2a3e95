//! Applies declared roles, databases and extensions when their declaration changes, and executes `POST /databases`
//! (docs/src/operate/databases.md).

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::change::log::Author;
use matriarch_api::change::verdict::StoredChange;
use matriarch_api::change::{ChangeError, IfIgnored, MERGE_TRIES};
use matriarch_api::command::CommandReply;
use matriarch_api::command::databases::{ADD_DATABASE, AddedDatabase, NewDatabase};
use matriarch_api::problem::Kind;
use matriarch_config::{
    Declarations, DeclaredDatabase, DeclaredRole, PgBouncerVersion, PoolMode, Secret, patch,
};
use matriarch_dcs::Moment;
use matriarch_member::change::RestartBy;
use matriarch_member::change::trial::{read_password, refuse_own_role};
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_postgres::declared::{Applier, Findings, PasswordFile, Record, Wanted};
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::{declared, run_blocking};
use serde_json::json;
use tokio::sync::Mutex;

use crate::background::Background;
use crate::declared_differences;
use crate::runner::{Outcome, Service};

/// How often the settings and the password files are compared with those that were applied.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often Postgres is compared with them.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long `POST /databases` waits for the members.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);

/// Held while the record is read and written back.
static RECORD: Mutex<()> = Mutex::const_new(());

/// Blocking.
fn read_file(file: &Path) -> Result<PasswordFile, String> {
    let password = read_password(file)?;
    // A copy can keep the time of the last modification.
    let changed = file.metadata().map(|it| {
        Duration::from_secs(it.ctime().unsigned_abs()) + Duration::from_nanos(it.ctime_nsec().unsigned_abs())
    });
    Ok(PasswordFile { password, written: changed.unwrap_or_default() })
}

async fn with_passwords(declared: Declarations) -> Wanted {
    let files =
        declared.roles.clone().into_iter().filter_map(|(name, role)| Some((name, role.password_file?)));
    let files: Vec<_> = files.collect();
    let roles: Vec<String> = files.iter().map(|(role, _)| role.clone()).collect();
    let read =
        run_blocking(move || Ok(files.into_iter().map(|(role, file)| (role, read_file(&file))).collect()));
    let unread =
        |error: std::io::Error| roles.into_iter().map(|role| (role, Err(error.to_string()))).collect();
    Wanted { declared, passwords: read.await.unwrap_or_else(unread) }
}

/// The leader applies the declarations. A standby checks its password files, because they count as soon as it leads.
#[derive(Default)]
pub struct DeclaredObjects {
    /// Whether it led at the last comparison with Postgres, and what it compared.
    applied: (bool, Wanted),
    /// When it compares again. `None` if there is nothing to compare.
    due: Option<Moment>,
    /// The declarations that a leader has applied last, as far as this member knows.
    created: Declarations,
    applier: Applier,
}

impl Service for DeclaredObjects {
    const NAME: ServiceName = ServiceName::Declarations;
    /// A new database is a copy of its template.
    const TIME_LIMIT: Duration = Duration::MAX;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let settings = background.settings();
        // Settings that cannot be read have no declarations, but have not removed any.
        let leads = background.may_write()
            && background.view().config.as_ref().is_some_and(|it| it.value.is_object());
        let now = (leads, with_passwords(settings.postgres.declared.clone()).await);
        if now == self.applied && self.due.is_none_or(|due| Moment::now() < due) {
            return Ok(POLL_INTERVAL);
        }
        let applied = match background.status().lease {
            Some(_) if leads => apply(&settings, &now.1, &mut self.applier).await,
            Some(_) if settings.cluster.standby_cluster.is_none() => None,
            _ => Some(Findings::default()),
        };
        let undeclared = match &applied {
            Some(found) => (!found.failures.is_empty()).then(|| found.failures.join("; ")),
            None => (self.created != now.1.declared).then(|| {
                "the leader creates roles and databases only while it takes writes, and no pause or operation is open".to_owned()
            }),
        };
        if let Some(found) = &applied {
            declared_differences::report(&background.problems, &settings, &found.differences);
            self.created.clone_from(&now.1.declared);
        }
        let is_open = undeclared.is_some() || applied.as_ref().map_or(leads, |it| !it.differences.is_empty());
        let state = (now.1.declared.clone(), undeclared);
        if background.declared.send_replace(state.clone()) != state {
            background.refresh.notify_one();
        }
        let problems = applied.unwrap_or_default().failures;
        let remedy = matriarch_config::advice(
            "correct that, or change the declaration with matriarchctl edit-config",
            "correct that, or change the values of the chart",
        );
        background.problems.note(
            Kind::CreateDeclared,
            (!problems.is_empty()).then(|| problems.join("; ")),
            remedy,
        );
        let differing = if leads { None } else { differing_password(background, &now.1).await };
        let pause = if !is_open && differing.is_none() { CHECK_INTERVAL } else { RETRY_DELAY };
        let remedy = matriarch_config::advice(
            "copy the leader's file to this host",
            "check that this pod has mounted the Secret",
        );
        background.problems.note(Kind::ReadDeclaredPasswords, differing, remedy);
        self.due = (is_open || now.1 != Wanted::default()).then(|| Moment::now() + pause);
        self.applied = now;
        Ok(POLL_INTERVAL)
    }

    async fn wake(background: &Background) {
        let known = background.declared.borrow().0.clone();
        let _ = background.snapshot.subscribe().wait_for(|it| it.settings.postgres.declared != known).await;
    }
}

/// Returns `None` if Postgres does not answer.
async fn apply(settings: &Settings, wanted: &Wanted, applier: &mut Applier) -> Option<Findings> {
    let (server, mut wanted, mut refused) = (settings.local(), wanted.clone(), Vec::new());
    wanted.declared.roles.retain(|name, _| {
        refuse_own_role(settings, name).map_err(|why| refused.push(format!("role {name}: {why}"))).is_ok()
    });
    // The main loop reports a server that does not answer.
    let session = declared::connect(&server).await.ok()?;
    let own: Vec<&str> =
        settings.node.postgresql.roles.by_section().map(|(_, it)| it.username.as_str()).collect();
    let _turn = RECORD.lock().await;
    let found = applier.apply((&session, &server), &wanted, &own).await;
    let mut found =
        found.unwrap_or_else(|it| Findings { failures: vec![format!("{it:#}")], ..Findings::default() });
    found.failures.extend(refused);
    // What a stop of the server has interrupted is not a problem of the declarations.
    session.is_usable().then_some(found)
}

/// Returns the first password file of this host that is missing, or differs from the leader's.
async fn differing_password(background: &Background, wanted: &Wanted) -> Option<String> {
    if let Some(why) = wanted.passwords.values().find_map(|file| file.as_ref().err()) {
        return Some(why.clone());
    }
    wanted.passwords.first_key_value()?;
    let session = background.session().await?;
    let record = Record::read(&session).await.ok()??;
    for (role, file) in wanted.passwords.iter().filter_map(|(role, file)| Some((role, file.as_ref().ok()?))) {
        if record.is_last_password(role, &file.password) == Some(false)
            && StoredPassword::read(&session, role)
                .await
                .ok()?
                .is_some_and(|it| !it.is(file.password.reveal()))
        {
            return Some(format!("its file for {role} has a different password than the leader's"));
        }
    }
    None
}

/// Answers `POST /databases`.
pub async fn add(background: Background, by: Author, request: NewDatabase) -> CommandReply {
    match try_to_add(&background, by, &request).await {
        Ok(added) => ADD_DATABASE.reply(200, &added),
        Err(error) => CommandReply::text(409, format!("{error:#}")),
    }
}

/// Each step can be repeated. The password comes last, so a caller who gets an error has not lost a working one.
async fn try_to_add(
    background: &Background,
    by: Author,
    request: &NewDatabase,
) -> anyhow::Result<AddedDatabase> {
    let (settings, status) = (background.settings(), background.status());
    let NewDatabase { name, owner, .. } = request;
    ensure!(
        settings.cluster.standby_cluster.is_none(),
        "this is a standby cluster: add the database to the cluster that it follows"
    );
    ensure!(
        status.lease.is_some() && status.postgres.writable && !settings.holds_writes,
        "{} takes no writes now: see matriarchctl why",
        status.name
    );
    refuse_own_role(&settings, owner)?;
    let (changer, view) = (background.changer(), background.dcs.load().await?);
    let config = view.config.as_ref().filter(|config| config.value.is_object());
    let config = config
        .context("the settings of the cluster are missing, or cannot be read: see matriarchctl list")?;
    let mut extensions =
        settings.postgres.declared.databases.get(name).cloned().unwrap_or_default().extensions;
    extensions.extend(
        request.extensions.iter().filter(|new| !extensions.contains(new)).cloned().collect::<Vec<_>>(),
    );
    let mut change = json!({"roles": {owner: {}}, "databases": {name: {"owner": owner}}});
    if !extensions.is_empty() {
        patch::merge(&mut change, &json!({"databases": {name: {"extensions": extensions}}}));
    }
    if let Some(mode) = request.pool {
        patch::merge(&mut change, &json!({"databases": {name: {"pool": mode}}}));
    }
    let mut document = config.value.clone();
    let is_new = patch::merge(&mut document, &change);
    ensure!(
        request.pool != Some(PoolMode::Transaction) || view.members.values().any(|it| it.pgbouncer.is_some()),
        "transaction pooling needs a pool, and no member runs one: install PgBouncer {} or later, and set \
         pgbouncer.port to 6432; nothing was changed",
        PgBouncerVersion::FOR_TRANSACTIONS
    );
    let file = settings.postgres.declared.roles.get(owner).and_then(|role| role.password_file.as_ref());
    if let (Some(file), true) = (file, request.replaces_password) {
        bail!("the password of {owner} is in {}: change it there, on each host", file.display());
    }
    let server = settings.local();
    let session = declared::connect(&server).await?;
    // The caller must not get a password that a failover can lose.
    session.simple("SET synchronous_commit = on").await?;
    if let Some(other) = declared::owner(&session, name).await?.filter(|other| other != owner) {
        bail!(
            "the database {name} exists, and belongs to {other}: choose another name, or add --owner {other}"
        );
    }
    let checked = changer.check_edit(&view, document, IfIgnored::Refuse).await?;
    declared::create_role(&session, owner).await?;
    let database = DeclaredDatabase {
        owner: Some(owner.clone()),
        extensions: request.extensions.clone(),
        ..Default::default()
    };
    declared::create_database(&session, name, Some(owner)).await?;
    declared::create_extensions(&server, name, &request.extensions).await?;
    let stored = match is_new {
        true => {
            let mut written = changer.write(&view, (&by, &checked), Vec::new()).await;
            // Another change was faster while the database was copied.
            for _ in 1..MERGE_TRIES {
                let Err(ChangeError::Conflict) = written else { break };
                written = changer.merge(&by, &change).await;
            }
            written.context("the database is not declared yet: run this again")?
        }
        false => {
            background.calls.post(by);
            StoredChange { revision: config.revision, ..StoredChange::default() }
        }
    };
    // This command has created the objects itself, also in a pause.
    let roles = [(owner.clone(), DeclaredRole::default())].into();
    let turn = RECORD.lock().await;
    declared::note_applied(&session, &Declarations { roles, databases: [(name.clone(), database)].into() })
        .await?;
    drop(turn);
    let stored = StoredChange { declares: false, ..stored };
    let verdict = changer.verdict(&view, &stored, (RestartBy::Person, VERDICT_TIMEOUT)).await;
    let keeps_password = file.is_some()
        || !request.replaces_password && StoredPassword::read(&session, owner).await?.is_some();
    let (Some(secret), false) = (&request.secret, keeps_password) else {
        return Ok(AddedDatabase { has_new_password: false, verdict });
    };
    let set = declared::set_secret(&session, owner, &Secret::new(secret.clone())).await;
    set.context("the password may not have been set: run this again with --new-password")?;
    Ok(AddedDatabase { has_new_password: true, verdict })
}
