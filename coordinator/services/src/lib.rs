//! All side work of the daemon. A service may panic or hang, and the primary stays (docs/src/architecture.md).

mod archive;
mod background;
pub mod backup;
mod change_log;
mod commands;
mod declared;
mod declared_differences;
pub mod events;
mod followers;
mod kept_wal;
pub mod kubernetes;
mod monitor;
mod password_dir;
pub mod pgbouncer;
pub mod quarantine;
mod runner;
mod settings_file;
mod statistics;
mod warm;

use matriarch_dcs::Dcs;
use matriarch_member::service::ServiceName;
use matriarch_member::shared::{Mailbox, Shared};
use tokio::sync::OnceCell;

use self::background::Background;
use self::events::Events;
use self::quarantine::QuarantineTask;
use self::runner::Runner;
use self::warm::Warmer;

/// The services of one member.
pub struct Services {
    shared: Shared,
    /// For all but those of `routing`.
    upkeep: Runner,
    /// For what leads clients to a new primary. No other service can delay it.
    routing: OnceCell<Runner>,
}

impl Services {
    /// Starts their thread, which opens its own connection to the store with `connect`.
    ///
    /// # Errors
    /// If the thread cannot be started, or the settings of the store cannot be used.
    pub async fn new(
        shared: Shared,
        connect: impl Future<Output = anyhow::Result<Dcs>> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let upkeep = Runner::start("services", shared.clone(), || {}, connect).await?;
        Ok(Self { shared, upkeep, routing: OnceCell::new() })
    }

    /// Adds a chore that lasts as long as the daemon.
    pub fn add_chore<W: Future<Output = ()> + Send + 'static>(
        &self,
        make: impl Fn() -> W + Send + Sync + 'static,
    ) {
        self.upkeep.add_endless(ServiceName::Housekeeping, move |_| make());
    }

    /// Starts the services after the first cycle of the main loop, and watches their threads. Never returns.
    pub async fn run(
        &self,
        quarantine: Mailbox<QuarantineTask>,
        connect: impl Future<Output = anyhow::Result<Dcs>> + Send + 'static,
    ) {
        // Before that, the settings may not be those of the cluster.
        let _ = self.shared.snapshot.subscribe().changed().await;
        self.start_upkeep(quarantine);
        tokio::join!(self.upkeep.watch(), self.run_routing(connect));
    }

    fn start_upkeep(&self, quarantine: Mailbox<QuarantineTask>) {
        let runner = &self.upkeep;
        let (events, warmer) = (Events::new(&self.shared), Warmer::new(runner.background().clone()));
        let (of_outages, of_commands) = (events.clone(), warmer.clone());
        runner.add_endless(ServiceName::Commands, move |it| {
            commands::serve(it, of_commands.clone(), quarantine.clone())
        });
        runner.add_endless(ServiceName::Events, move |it| events.clone().follow(it));
        runner.add_endless(ServiceName::Changes, change_log::keep);
        runner.add_endless(ServiceName::Pool, pgbouncer::pool::keep_running);
        runner.add_endless(ServiceName::Backups, backup::keep_running);
        runner.add_endless(ServiceName::Warming, move |_| warmer.clone().run());
        runner.add(move || monitor::Outages::new(of_outages.clone()));
        runner.add(monitor::Sessions::default);
        runner.add(monitor::StrayPrimaries::default);
        runner.add(followers::Announcer::default);
        runner.add(followers::FollowerWatch::default);
        runner.add(monitor::Maintenance::default);
        runner.add(statistics::StatisticsReader::default);
        runner.add(declared::DeclaredObjects::default);
        runner.add(password_dir::PasswordDirectory::default);
        runner.add(settings_file::SettingsFileWatch::default);
        runner.add(monitor::AccessRules::default);
        runner.add(quarantine::Quarantine::default);
        runner.add(archive::ArchiveWatch::default);
        if let Some(set) = runner.background().settings().node.matriarch.statefulset.clone() {
            let of_verdicts = set.clone();
            runner.add(move || kubernetes::helm::Verdicts::new(of_verdicts.clone()));
            runner.add(move || kubernetes::secrets::Secrets::new(set.clone()));
        }
    }

    /// Starts the second thread when it is needed.
    async fn run_routing(&self, connect: impl Future<Output = anyhow::Result<Dcs>> + Send + 'static) {
        let set = self.upkeep.background().settings().node.matriarch.statefulset.clone();
        let mut pgbouncers = self.shared.pgbouncers.state.subscribe();
        let _ = pgbouncers.wait_for(|state| set.is_some() || !state.configs.is_empty()).await;
        let start = || Runner::start("routing", self.shared.clone(), prefer_this_thread, connect);
        let own = self.routing.get_or_try_init(start).await;
        let own = own.inspect_err(|error| {
            tracing::warn!("the routing of clients has no thread of its own: {error:#}");
        });
        let runner = own.as_ref().map_or(&self.upkeep, |own| own);
        runner.add_endless(ServiceName::PgBouncer, pgbouncer::control);
        if let Some(set) = set {
            runner.add_endless(ServiceName::KubernetesRouting, move |it: Background| {
                kubernetes::Router::new(set.clone(), &it).run()
            });
        }
        if let Ok(own) = own {
            own.watch().await;
        }
    }

    /// Ends all services.
    pub async fn stop(self) {
        let routing = async {
            if let Some(routing) = self.routing.into_inner() {
                routing.stop().await;
            }
        };
        tokio::join!(self.upkeep.stop(), routing);
    }
}

/// After a crash all backends exit together, and an ordinary thread waits up to 50 ms for a CPU. PgBouncer has then
/// failed to log in, and disconnects clients that had no transaction.
fn prefer_this_thread() {
    if !matriarch_os::sched_setattr::prefer_this_thread() && !matriarch_config::is_pod() {
        tracing::info!(
            "the daemon may not take real-time priority (LimitRTPRIO=40, or CAP_SYS_NICE): if Postgres crashes on a \
             busy host, PgBouncer may be paused too late, and disconnect more clients"
        );
    }
}
