//! Keeps the declared roles, databases and extensions in existence, and executes `POST /databases`
//! (docs/src/operate/databases.md).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_api::change::log::Author;
use matriarch_api::change::verdict::StoredChange;
use matriarch_api::change::{ChangeError, IfIgnored, MERGE_TRIES};
use matriarch_api::command::CommandReply;
use matriarch_api::command::databases::{ADD_DATABASE, AddedDatabase, NewDatabase};
use matriarch_api::problem::Kind;
use matriarch_config::{Declarations, DeclaredDatabase, PgBouncerVersion, PoolMode, Secret, patch};
use matriarch_dcs::Moment;
use matriarch_member::change::RestartBy;
use matriarch_member::change::trial::{read_password, refuse_own_role};
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::{PostgresSession, declared, run_blocking};
use serde_json::json;

use crate::background::Background;
use crate::runner::{Outcome, Service};

/// How often the settings and the password files are compared with those that were applied.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often Postgres is compared with them.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long `POST /databases` waits for the members.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);

/// The declarations, with the content of their password files or why that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Wanted {
    declared: Declarations,
    passwords: BTreeMap<String, Result<Secret, String>>,
}

impl Wanted {
    async fn read(declared: Declarations) -> Self {
        let files =
            declared.roles.clone().into_iter().filter_map(|(name, role)| Some((name, role.password_file?)));
        let files: Vec<_> = files.collect();
        let roles: Vec<String> = files.iter().map(|(role, _)| role.clone()).collect();
        let read = run_blocking(move || {
            Ok(files.into_iter().map(|(role, file)| (role, read_password(&file))).collect())
        });
        let unread =
            |error: std::io::Error| roles.into_iter().map(|role| (role, Err(error.to_string()))).collect();
        let passwords = read.await.unwrap_or_else(unread);
        Self { declared, passwords }
    }
}

/// The leader applies the declarations. A standby checks its password files, because they count as soon as it leads.
#[derive(Default)]
pub struct DeclaredObjects {
    /// Whether it led at the last comparison with Postgres, and what it compared.
    applied: (bool, Wanted),
    due: Moment,
    /// The declarations that a leader has applied last, as far as this member knows.
    created: Declarations,
    /// The stored password of each role that was found to match its file. Each comparison hashes 4096 times.
    matching: BTreeMap<String, (StoredPassword, Secret)>,
}

impl Service for DeclaredObjects {
    const NAME: ServiceName = ServiceName::Declarations;
    /// A new database is a copy of its template.
    const TIME_LIMIT: Duration = Duration::MAX;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let (settings, leads) = (background.settings(), background.may_write());
        let now = (leads, Wanted::read(settings.postgres.declared.clone()).await);
        if now == self.applied && Moment::now() < self.due {
            return Ok(POLL_INTERVAL);
        }
        let applied = match background.status().lease {
            Some(_) if leads => apply(&settings, &now.1, &self.created).await,
            Some(_) if settings.cluster.standby_cluster.is_none() => None,
            _ => Some(Vec::new()),
        };
        let undeclared = match &applied {
            Some(problems) => (!problems.is_empty()).then(|| problems.join("; ")),
            None => (self.created != now.1.declared).then(|| {
                "the leader creates roles and databases only while it takes writes, and no pause or operation is open".to_owned()
            }),
        };
        if applied.is_some() {
            self.created.clone_from(&now.1.declared);
        }
        let is_open = undeclared.is_some();
        let state = (now.1.declared.clone(), undeclared);
        if background.declared.send_replace(state.clone()) != state {
            background.refresh.notify_one();
        }
        let problems = applied.unwrap_or_default();
        let remedy = matriarch_config::advice(
            "correct that, or change the declaration with matriarchctl edit-config",
            "correct that, or change the values of the chart",
        );
        background.problems.note(
            Kind::CreateDeclared,
            (!problems.is_empty()).then(|| problems.join("; ")),
            remedy,
        );
        let differing =
            if leads { None } else { differing_password(background, &now.1, &mut self.matching).await };
        let pause = if !is_open && differing.is_none() { CHECK_INTERVAL } else { RETRY_DELAY };
        let remedy = matriarch_config::advice(
            "copy the leader's file to this host",
            "check that this pod has mounted the Secret",
        );
        background.problems.note(Kind::ReadDeclaredPasswords, differing, remedy);
        (self.applied, self.due) = (now, Moment::now() + pause);
        Ok(POLL_INTERVAL)
    }

    async fn wake(background: &Background) {
        let known = background.declared.borrow().0.clone();
        let _ = background.snapshot.subscribe().wait_for(|it| it.settings.postgres.declared != known).await;
    }
}

/// Creates what is missing. Returns one sentence for each object that has failed, or `None` if Postgres does not
/// answer.
async fn apply(settings: &Settings, wanted: &Wanted, earlier: &Declarations) -> Option<Vec<String>> {
    if wanted.declared == Declarations::default() && *earlier == wanted.declared {
        return Some(Vec::new());
    }
    let server = settings.local();
    // The main loop reports a server that does not answer.
    let session = declared::connect(&server).await.ok()?;
    let mut problems = Vec::new();
    for (name, role) in &wanted.declared.roles {
        let had_limit = earlier.roles.get(name).is_some_and(|it| it.connection_limit.is_some());
        let limit = role.connection_limit.or(had_limit.then_some(-1));
        if let Err(error) = apply_role(settings, &session, (name, limit), wanted.passwords.get(name)).await {
            problems.push(format!("role {name}: {error:#}"));
        }
    }
    problems.extend(
        declared::set_memberships(&session, &wanted.declared).await.err().map(|it| format!("{it:#}")),
    );
    for (name, database) in &wanted.declared.databases {
        let created = declared::create_database(&session, &server, name, database).await;
        let own = own_roles_in(settings, name);
        if let Err(error) = created.and(declared::admit_roles(&session, name, database, &own).await) {
            problems.push(format!("database {name}: {error:#}"));
        }
    }
    // What a stop of the server has interrupted is not a problem of the declarations.
    session.is_usable().then_some(problems)
}

/// Returns the roles with which the members log in to a database. Only the superuser enters any other than
/// `postgresql.database`.
fn own_roles_in<'a>(settings: &'a Settings, database: &str) -> Vec<&'a str> {
    let roles = settings.node.postgresql.roles.by_section().map(|(_, role)| role.username.as_str());
    if settings.local().database == database { roles.collect() } else { Vec::new() }
}

async fn apply_role(
    settings: &Settings,
    session: &PostgresSession,
    (role, limit): (&str, Option<i64>),
    password: Option<&Result<Secret, String>>,
) -> anyhow::Result<()> {
    refuse_own_role(settings, role)?;
    declared::create_role(session, role).await?;
    if let Some(limit) = limit {
        declared::limit_connections(session, role, limit).await?;
    }
    match password {
        Some(Ok(password)) => Ok(declared::set_password(session, role, password).await?),
        Some(Err(why)) => Err(anyhow!("{why}")),
        None => Ok(()),
    }
}

/// Returns the first password file of this host that is missing, or would change a password after a failover.
async fn differing_password(
    background: &Background,
    wanted: &Wanted,
    matching: &mut BTreeMap<String, (StoredPassword, Secret)>,
) -> Option<String> {
    matching.retain(|role, _| wanted.passwords.contains_key(role));
    for (role, password) in &wanted.passwords {
        let password = match password {
            Ok(password) => password,
            Err(why) => return Some(why.clone()),
        };
        let stored = StoredPassword::read(&*background.session().await?, role).await.ok()?;
        let Some(pair) = stored.map(|stored| (stored, password.clone())) else { continue };
        if matching.get(role) != Some(&pair) && !pair.0.is(password.reveal()) {
            return Some(format!(
                "its file for {role} has a different password, which would be set if this member led"
            ));
        }
        matching.insert(role.clone(), pair);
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
    declared::create_database(&session, &server, name, &database).await?;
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
    // This command has created the objects itself.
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
