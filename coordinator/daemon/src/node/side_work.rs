//! Starts the services that run as long as the daemon.

use tokio::task::JoinSet;

use crate::background::Background;
use crate::kubernetes::{Router, secrets};
use crate::pgbouncer::PgBouncers;
use crate::service::Service;
use crate::settings::trial::ConfigTrial;
use crate::warm::Warmer;
use crate::{declared, keyring, settings_file};

/// Adds the services to `tasks`. None of them ever ends there.
pub(super) fn start(
    tasks: &mut JoinSet<()>,
    shared: &Background,
    pgbouncers: &PgBouncers,
    warmer: &Warmer,
    trial: ConfigTrial,
) {
    let (pgbouncers, warmer) = (pgbouncers.clone(), warmer.clone());
    add(tasks, shared, Service::Events, |it| {
        let paths = it.settings().paths.clone();
        it.events.run(it.watched, paths, it.problems)
    });
    if let Some(set) = shared.settings().node.matriarch.statefulset.clone() {
        let name = set.clone();
        add(tasks, shared, Service::KubernetesSecrets, move |it| secrets::keep_current(it, name.clone()));
        add(tasks, shared, Service::KubernetesRouting, move |it| {
            let (me, status) = (it.settings().node.name.clone(), it.status.subscribe());
            Router { set: set.clone(), me, status, watched: it.watched, dcs: it.dcs, problems: it.problems }
                .run()
        });
    }
    add(tasks, shared, Service::Monitor, Background::monitor);
    add(tasks, shared, Service::PgBouncer, move |it| pgbouncers.clone().run(it));
    add(tasks, shared, Service::Warming, move |_| warmer.clone().run());
    add(tasks, shared, Service::Declarations, declared::keep_applying);
    add(tasks, shared, Service::PasswordDirectory, keyring::password_dir::keep_applying);
    add(tasks, shared, Service::SettingsFile, move |it| settings_file::keep_applying(it, trial.clone()));
}

fn add<W: Future<Output = ()> + Send + 'static>(
    tasks: &mut JoinSet<()>,
    shared: &Background,
    service: Service,
    make: impl Fn(Background) -> W + Send + Sync + 'static,
) {
    let shared = shared.clone();
    tasks.spawn(service.keep_running(shared.problems.clone(), move || make(shared.clone())));
}
