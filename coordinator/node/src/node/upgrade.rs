//! Begins this member's part of a major upgrade, and changes to the programs that fit its data.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_config::{NodeConfig, bin_dirs};
use matriarch_core::Task;
use matriarch_core::operation::{UpgradeDuty, upgrade_duty};
use matriarch_dcs::{MajorUpgrade, Moment};
use matriarch_member::settings::{Settings, programs};
use matriarch_member::shared::BackupOrder;
use matriarch_postgres::{files, run_blocking};
use tokio::task::JoinSet;

use crate::node::Node;

const SEARCH_DELAY: Duration = Duration::from_secs(2);

/// The work of an upgrade beside the main loop.
#[derive(Debug, Default)]
pub struct UpgradeWorker {
    /// The last duty, with the operation and the version of the programs for which it was begun.
    begun: Option<(UpgradeDuty, Option<u64>, u32)>,
    running: JoinSet<()>,
    /// When missing programs are looked for again.
    search_at: Moment,
}

impl Node {
    fn is_upgrading(&self) -> bool {
        self.jobs.running().is_some_and(|job| {
            matches!(job.task, Task::UpgradePrimary | Task::AbortUpgrade | Task::InstallUpgrade)
        })
    }

    /// Makes new transactions read-only while the operation says so. A standby gets the parameter too, so that it is in
    /// force at a promotion.
    pub(crate) fn hold_writes(&mut self) {
        let Some(view) = self.store.watched.borrow().view.clone() else { return };
        let holds =
            view.open_upgrade().is_some_and(|work| work.holds_writes(&self.config.settings.node.name));
        if holds != self.config.settings.holds_writes {
            Arc::make_mut(&mut self.config.settings).holds_writes = holds;
            self.config.must_apply = true;
        }
    }

    /// Returns why clients must not use this new primary yet. Empty if they may.
    pub(crate) fn why_clients_wait(&self) -> String {
        if self.config.settings.holds_writes && self.lease.state.borrow().leading().is_some() {
            return "it is rebuilding unique indexes".to_owned();
        }
        self.hooks.smoke_test.untested()
    }

    /// Ends the last duty and begins the next, if it has changed.
    pub(crate) fn continue_upgrade(&mut self) {
        let Some(view) = self.store.watched.borrow().view.clone() else { return };
        let duty = upgrade_duty(&view, &self.config.settings.node.name).filter(|_| !self.is_upgrading());
        let wanted = duty
            .map(|duty| (duty, view.operation.as_ref().map(|it| it.value.id), self.config.settings.version));
        if self.upgrade.begun != wanted {
            let mut context = self.context();
            context.view = view;
            let running = duty.map(|duty| crate::upgrade::run(duty, context)).into_iter().collect();
            (self.upgrade.begun, self.upgrade.running) = (wanted, running);
        }
    }

    /// Checks the local server, with the programs of its major version. The servers of `pg_upgrade` are not ours.
    pub(crate) async fn refresh_instance(&mut self) {
        if self.is_upgrading() && self.postgres.instance.postmaster().is_none() {
            return;
        }
        let view = self.store.watched.borrow().view.clone();
        if let Some(upgrade) = view.as_ref().and_then(|view| view.upgrade.as_ref())
            && let Some(major) = self.postgres.instance.major(&self.config.settings, upgrade.major()).await
            && major != self.config.settings.version / 10_000
            && Moment::now() >= self.upgrade.search_at
        {
            let failure = self.use_programs(major, upgrade).await.err().map(|error| format!("{error:#}"));
            self.upgrade.search_at =
                Moment::now() + if failure.is_some() { SEARCH_DELAY } else { Duration::ZERO };
            self.problems.note(
                Kind::ChangePrograms,
                failure,
                "install them, or set postgresql.bin_dir and reload",
            );
        }
        self.postgres.instance.refresh(&self.config.settings).await;
    }

    async fn use_programs(&mut self, major: u32, upgrade: &MajorUpgrade) -> anyhow::Result<()> {
        let settings = Arc::clone(&self.config.settings);
        let found = programs::find(&settings, major, upgrade.bin_dir.as_deref(), false).await?;
        let (paths, last) = (settings.paths.clone(), found.clone());
        let saved = run_blocking(move || {
            let mut used = bin_dirs::read(&paths.data_dir);
            used.extend(
                [paths.bin_dir.clone().unwrap_or_default()]
                    .into_iter()
                    .chain(paths.program_dir())
                    .chain([last]),
            );
            used.dedup();
            let text: String = used.iter().map(|dir| format!("{}\n", dir.display())).collect();
            files::write(&bin_dirs::file(&paths.data_dir), text.as_bytes(), 0o600)
        });
        if let Err(error) = saved.await {
            tracing::error!(
                "set postgresql.bin_dir to {}, because that cannot be saved: {error}",
                found.display()
            );
        }
        let mut node = NodeConfig::clone(&settings.node);
        node.postgresql.programs.bin_dir = Some(found);
        self.replace_settings(Settings::new(Arc::new(node), Arc::clone(&settings.cluster), settings.version));
        self.config.check_at = Moment::default();
        self.shared.backups.post(BackupOrder::Interrupt);
        self.config.read_new_programs().await
    }
}
