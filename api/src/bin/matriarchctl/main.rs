//! matriarchctl: shows and controls a cluster, like patronictl. Uses the store and the members'
//! REST API. Exit codes: 0 for success, 1 for an error, 2 for an invalid command line.

mod cli;
mod cluster;
mod commands;
#[cfg(test)]
#[path = "../../../../packaging/manual.rs"]
mod manual;
mod output;

use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{CommandFactory, FromArgMatches};

use crate::cli::{CtlArgs, CtlCommand, ListArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::settings::CtlSettings;
use crate::commands::approvals::ApprovalsCommand;
use crate::commands::backup::BackupCommand;
use crate::commands::quarantine::QuarantineCommand;
use crate::commands::store::StoreCommand;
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
        Err(error) if is_broken_pipe(&error) && only_prints(&arguments.command) => ExitCode::SUCCESS,
        Err(error) if is_broken_pipe(&error) => {
            output::prompt::note(
                "Error: the output was closed, so the command may not have done all of its work: check the cluster, and run it again without the pipe",
            );
            ExitCode::FAILURE
        }
        Err(error) => {
            output::prompt::note(format!("Error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// True if the program that reads our output has closed the pipe.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<std::io::Error>()
        .or_else(|| error.root_cause().downcast_ref())
        .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// True for a command that changes nothing. Any other one may print before it has done its work.
fn only_prints(command: &CtlCommand) -> bool {
    use CtlCommand as C;
    match command {
        C::List(_)
        | C::Topology(_)
        | C::Top { .. }
        | C::History { .. }
        | C::Version { .. }
        | C::Dsn { .. }
        | C::ConnectionString(_)
        | C::Haproxy(_)
        | C::Query(_)
        | C::ShowConfig { .. }
        | C::Why(_)
        | C::Audit(_)
        | C::HashPassword => true,
        C::Store { verb } => {
            matches!(verb, StoreCommand::Members { .. } | StoreCommand::Dump { close: false, .. })
        }
        C::Backup { verb } => matches!(verb, BackupCommand::List { .. }),
        C::Quarantine { verb } => {
            matches!(verb, QuarantineCommand::List { .. } | QuarantineCommand::Show { .. })
        }
        C::Approvals { verb } => matches!(verb, ApprovalsCommand::List { .. }),
        _ => false,
    }
}

fn run(arguments: &CtlArgs) -> anyhow::Result<()> {
    if let CtlCommand::Why(args @ cli::WhyArgs { file: Some(file), .. }) = &arguments.command {
        return commands::why::of_file(file, args);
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
    let hash = matriarch_api::identity::hash(&password)
        .context("the system provides no random numbers")?
        .to_string();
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
        CtlCommand::List(args) => commands::list::list(settings, args, false).await,
        CtlCommand::Topology(args) => {
            let clusters = args.clusters.clone();
            let args = ListArgs {
                clusters,
                extended: false,
                timestamp: false,
                format: OutputFormat::Pretty,
                watch: args.watch,
            };
            commands::list::list(settings, &args, true).await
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
        CtlCommand::ConnectionString(args) => {
            let access = open(&args.cluster.cluster).await?;
            commands::connection_string::connection_string(&access, args).await
        }
        CtlCommand::Haproxy(args) => {
            commands::haproxy::haproxy(&open(&args.cluster.cluster).await?, settings, args).await
        }
        CtlCommand::Query(args) => commands::query::query(&open(&args.cluster.cluster).await?, args).await,
        CtlCommand::ShowConfig { cluster } => {
            commands::edit_config::show(&open(&cluster.cluster).await?).await
        }
        CtlCommand::EditConfig(args) => {
            commands::edit_config::edit(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Why(args) if args.last.is_some() || args.since.is_some() => {
            commands::why::history(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Why(args) => {
            commands::why::why(&open(&args.cluster.cluster).await?, args.member.as_deref(), args.format).await
        }
        CtlCommand::Switchover(args) => {
            commands::switchover::switchover(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Failover { cluster, candidate, force } => {
            commands::switchover::failover(&open(&cluster.cluster).await?, candidate.clone(), force).await
        }
        CtlCommand::Restart(args) => {
            commands::restart::restart(&open(&args.members.cluster).await?, args).await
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
        CtlCommand::Pause(args) => {
            commands::pause::set(&open(&args.cluster.cluster).await?, true, args).await
        }
        CtlCommand::Resume(args) => {
            commands::pause::set(&open(&args.cluster.cluster).await?, false, args).await
        }
        CtlCommand::DemoteCluster(args) => {
            commands::standby_cluster::demote(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::PromoteCluster(args) => {
            commands::standby_cluster::promote(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Flush { words, role, force } => flush(settings, words, *role, force).await,
        CtlCommand::Handover { members, force } => {
            commands::maintenance::handover(&open(&members.cluster).await?, members, force).await
        }
        CtlCommand::Store { verb } => commands::store::store(settings, verb).await,
        CtlCommand::Backup { verb } => {
            commands::backup::backup(&ClusterAccess::open(settings, verb.cluster()).await?, verb).await
        }
        CtlCommand::Restore(args) => {
            commands::restore::restore(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Quarantine { verb } => commands::quarantine::quarantine(settings, verb).await,
        CtlCommand::Audit(args) => commands::audit::audit(settings, args).await,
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

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn a_closed_pipe_is_an_error_of_each_command_that_does_work() {
        let only_prints = |verb| only_prints(&CtlArgs::parse_from(["matriarchctl", "backup", verb]).command);
        assert_eq!(["list", "run", "verify"].map(only_prints), [true, false, false]);
    }
}
