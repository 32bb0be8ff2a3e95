//! The checks of `matriarch doctor` for the backups: the tool on this host, and what the leader knows
//! about the last backup, verification and drill.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use matriarch_api::backups::{AFTER_DAMAGE, AFTER_DAMAGED_PAGES, BackupCatalog};
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_dcs::ClusterView;
use matriarch_member::settings::Settings;
use matriarch_os::program::Program;

use super::{DoctorFinding, fine, problem, warning};

/// Time limit for an answer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A backup is late at this age, in seconds. The alert `BackupLate` uses the same.
const BACKUP_LATE: u64 = 36 * 3600;

/// Checks the backups, if they are configured.
pub(super) async fn examine(settings: &Settings, view: Option<&ClusterView>) -> Vec<DoctorFinding> {
    let Some(backup) = &settings.postgres.backup else { return Vec::new() };
    let mut findings = Vec::new();
    if backup.commands.is_none()
        && let Err(error) = Program::new("pgbackrest").arg("version").succeed(TIMEOUT).await
    {
        findings.push(problem(format!("the backups need pgBackRest on each host: install it ({error})")));
    }
    if let Some(file) = &backup.credentials_file {
        let name = file.display();
        match std::fs::File::open(file).and_then(|file| file.metadata()) {
            Err(error) => {
                findings.push(problem(format!("{name} cannot be read ({error}): put the keys there")));
            }
            Ok(found) if found.permissions().mode() & 0o007 != 0 => {
                findings
                    .push(warning(format!("every user can read the keys of the storage: chmod 600 {name}")));
            }
            Ok(_) => {}
        }
    }
    match catalog_of_leader(settings, view).await {
        Some(catalog) => {
            for (repository, place) in catalog.repositories() {
                let found = evaluate(repository, matriarch_api::wall_clock::unix_time()).into_iter();
                findings.extend(found.map(|found| match place.trim_start() {
                    "" => found,
                    place => DoctorFinding { text: format!("{place}: {}", found.text), ..found },
                }));
            }
        }
        None => findings.push(warning("the state of the backups is not known, because no leader answers")),
    }
    findings
}

async fn catalog_of_leader(settings: &Settings, view: Option<&ClusterView>) -> Option<BackupCatalog> {
    let view = view?;
    let url = view.members.get(&view.leader.as_ref()?.name)?.api_url.as_ref()?;
    let url = matriarch_dcs::url::call_url(url, "backups");
    let client = RestClient::new(&ClientSettings::for_peers(&settings.node.ctl)).ok()?;
    client.set_members(view);
    serde_json::from_value(client.ask("GET", &url, None, TIMEOUT).await.ok()?.json()?).ok()
}

/// `now` is in seconds since 1970.
fn evaluate(catalog: &BackupCatalog, now: u64) -> Vec<DoctorFinding> {
    let hours = |since: u64| now.saturating_sub(since) / 3600;
    let damage = catalog.damage();
    let backup = match catalog.backups.last() {
        _ if catalog.other_error().is_some() => problem(format!(
            "backups are failing: {}. After the repair, run matriarchctl backup check",
            catalog.error
        )),
        None => warning("the leader does not know of any backup yet: run matriarchctl backup run"),
        Some(last) if now > last.stop + BACKUP_LATE => {
            warning(format!("the last backup is {} hours old: run matriarchctl backup run", hours(last.stop)))
        }
        Some(last) => fine(format!("the last backup is {} hours old", hours(last.stop))),
    };
    let drill = match (&catalog.drill, catalog.late_drill(now)) {
        (Some(drill), _) if !drill.problems.is_empty() => problem(format!(
            "the last restore drill failed: {}. After the repair, run matriarchctl backup drill",
            drill.problems.join("; ")
        )),
        (_, Some(late)) => warning(format!("{late}: run matriarchctl backup drill")),
        (Some(drill), _) => fine(format!("a restore drill passed {} hours ago", hours(drill.ended))),
        (None, None) if catalog.next_drill_at.is_some() => fine("the first restore drill is due"),
        (None, None) => warning("no backup was ever restored as a test: set drill.schedule"),
    };
    let source = catalog.source.iter().filter(|source| source.why_leader.is_some());
    let source = source.map(|source| {
        warning(format!("the last backup was {source}: repair that, and run matriarchctl backup run"))
    });
    let damage = damage.map(|damage| problem(format!("{damage}: {AFTER_DAMAGE}")));
    let pages = catalog.damaged_pages.iter().map(|pages| problem(format!("{pages}: {AFTER_DAMAGED_PAGES}")));
    let dump = catalog.dump.iter().map(|dump| match dump.problems.as_slice() {
        [] => fine(format!("the last dump is {} hours old", hours(dump.began))),
        problems => problem(format!(
            "the last dump failed: {}. After the repair, run matriarchctl backup dump",
            problems.join("; ")
        )),
    });
    [backup, drill].into_iter().chain(damage).chain(pages).chain(dump).chain(source).collect()
}
