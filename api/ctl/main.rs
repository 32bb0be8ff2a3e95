//! matriarchctl: shows and controls a cluster, like patronictl. Uses the store and the members'
//! REST API. Exit codes: 0 for success, 1 for an error, 2 for an invalid command line.

mod cli;
mod cluster;
mod commands;
#[cfg(test)]
#[path = "../../packaging/manual.rs"]
mod manual;
mod output;

use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{CommandFactory, FromArgMatches};

use crate::cli::{CtlArgs, CtlCommand, ListArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::settings::CtlSettings;
use crate::output::{OutputFormat, report};

fn main() -> ExitCode {
    let matches = report::with_option(CtlArgs::command()).get_matches();
    let arguments = CtlArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // The members that `remove` shows are no result of their own.
    let removes = matches!(arguments.command, CtlCommand::Remove { format: OutputFormat::Json, .. });
    if removes || report::is_wanted(&matches) {
        report::begin();
    }
    let done = run(&arguments);
    match report::end(&done).and(done) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            output::prompt::note(format!("Error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// True if the program that reads our output has closed the pipe. This is not an error.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<std::io::Error>()
        .or_else(|| error.root_cause().downcast_ref())
        .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

fn run(arguments: &CtlArgs) -> anyhow::Result<()> {
    if let CtlCommand::Why(wanted @ cli::WhyArgs { file: Some(file), .. }) = &arguments.command {
        return commands::why::of_file(file, wanted);
    }
    if matches!(arguments.command, CtlCommand::HashPassword) {
        return hash_password();
    }
    let settings = CtlSettings::read(arguments)?;
    let done = run_with(&settings, &arguments.command);
    if done.as_ref().is_err_and(|error| !is_broken_pipe(error)) {
        settings.warnings.iter().for_each(output::prompt::note);
    }
    done
}

/// `hash-password`.
fn hash_password() -> anyhow::Result<()> {
    let password = output::prompt::password(output::prompt::TYPE)?;
    if password.len() < 8 {
        bail!("this password is shorter than 8 letters: choose a longer one");
    }
    let hash = api::identity::hash(&password).context("the system provides no random numbers")?.to_string();
    report::result(|| hash.clone().into(), &hash)
}

fn run_with(settings: &CtlSettings, command: &CtlCommand) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("the system gives no resources to run")?;
    runtime.block_on(run_command(settings, command))
}

async fn run_command(settings: &CtlSettings, command: &CtlCommand) -> anyhow::Result<()> {
    let open = |cluster: &Option<String>| {
        let cluster = cluster.clone();
        async move { ClusterAccess::open(settings, cluster.as_deref()).await }
    };
    match command {
        CtlCommand::List(wanted) => commands::list::list(settings, wanted, false).await,
        CtlCommand::Topology(wanted) => {
            let clusters = wanted.clusters.clone();
            let wanted = ListArgs {
                clusters,
                extended: false,
                timestamp: false,
                format: OutputFormat::Pretty,
                watch: wanted.watch,
            };
            commands::list::list(settings, &wanted, true).await
        }
        CtlCommand::Top { cluster, batch } => {
            commands::top::top(&open(&cluster.cluster).await?, *batch).await
        }
        CtlCommand::History { cluster, format } => {
            commands::list::history(&open(&cluster.cluster).await?, *format).await
        }
        CtlCommand::Version { cluster, members } => {
            commands::list::version(settings, cluster.as_deref(), members).await
        }
        CtlCommand::Dsn { cluster, member_choice } => {
            commands::list::dsn(&open(&cluster.cluster).await?, member_choice).await
        }
        CtlCommand::ConnectionString(wanted) => {
            let access = open(&wanted.cluster.cluster).await?;
            commands::connection_string::connection_string(&access, wanted).await
        }
        CtlCommand::Haproxy(wanted) => {
            commands::haproxy::haproxy(&open(&wanted.cluster.cluster).await?, settings, wanted).await
        }
        CtlCommand::Query(wanted) => {
            commands::query::query(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::ShowConfig { cluster } => {
            commands::edit_config::show(&open(&cluster.cluster).await?).await
        }
        CtlCommand::EditConfig(wanted) => {
            commands::edit_config::edit(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::Why(wanted) if wanted.last.is_some() || wanted.since.is_some() => {
            commands::why::history(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::Why(wanted) => {
            commands::why::why(&open(&wanted.cluster.cluster).await?, wanted.member.as_deref(), wanted.format)
                .await
        }
        CtlCommand::Switchover(wanted) => {
            commands::switchover::switchover(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::Failover { cluster, candidate, force } => {
            commands::switchover::failover(&open(&cluster.cluster).await?, candidate.clone(), force).await
        }
        CtlCommand::Restart(wanted) => {
            commands::restart::restart(&open(&wanted.members.cluster).await?, wanted).await
        }
        CtlCommand::Reload { members, role, force } => {
            commands::maintenance::reload(&open(&members.cluster).await?, members, *role, force).await
        }
        CtlCommand::Reinit { members, from_leader, wait, force } => {
            let access = open(&members.cluster).await?;
            let done = commands::maintenance::reinit(&access, members, *from_leader, *wait, force).await;
            commands::list_rows::note_result(&access).await;
            done
        }
        CtlCommand::Pause(wanted) => {
            commands::pause::set(&open(&wanted.cluster.cluster).await?, true, wanted).await
        }
        CtlCommand::Resume(wanted) => {
            commands::pause::set(&open(&wanted.cluster.cluster).await?, false, wanted).await
        }
        CtlCommand::DemoteCluster(wanted) => {
            commands::standby_cluster::demote(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::PromoteCluster(wanted) => {
            commands::standby_cluster::promote(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::Flush { words, role, force } => flush(settings, words, *role, force).await,
        CtlCommand::Handover { members, force } => {
            commands::maintenance::handover(&open(&members.cluster).await?, members, force).await
        }
        CtlCommand::Store { verb } => commands::store::store(settings, verb).await,
        CtlCommand::Backup { verb } => {
            commands::backup::backup(&ClusterAccess::open(settings, verb.cluster()).await?, verb).await
        }
        CtlCommand::Restore(wanted) => {
            commands::restore::restore(&open(&wanted.cluster.cluster).await?, wanted).await
        }
        CtlCommand::Quarantine { verb } => commands::quarantine::quarantine(settings, verb).await,
        CtlCommand::Audit(wanted) => commands::audit::audit(settings, wanted).await,
        CtlCommand::Approvals { verb } => commands::approvals::approvals(settings, verb).await,
        CtlCommand::HashPassword => hash_password(),
        CtlCommand::Remove { cluster, format } => {
            commands::remove::remove(&open(&Some(cluster.clone())).await?, *format).await
        }
    }
}

/// `flush [CLUSTER [MEMBER]...] restart|switchover`.
async fn flush(
    settings: &CtlSettings,
    words: &[String],
    role: cli::RoleArg,
    force: &cli::ForceArg,
) -> anyhow::Result<()> {
    let Some((target, rest)) = words.split_last() else { bail!("say what to flush: restart or switchover") };
    let (cluster, members) = rest.split_first().map_or((None, [].as_slice()), |(c, m)| (Some(c.as_str()), m));
    let access = ClusterAccess::open(settings, cluster).await?;
    match target.as_str() {
        "restart" => commands::maintenance::flush_restart(&access, members, role, force).await,
        "switchover" => commands::maintenance::flush_switchover(&access).await,
        other => bail!("{other:?} cannot be flushed: the last word is restart or switchover"),
    }
}
