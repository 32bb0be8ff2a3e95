//! matriarchctl: shows and controls a cluster, like patronictl. Uses the store and the members'
//! REST API. Exit codes: 0 for success, 1 for an error, 2 for an invalid command line, and 3 or 4
//! for settings that are not in force yet.

mod cli;
mod cluster;
mod commands;
#[cfg(test)]
#[path = "../../../../../packaging/manual.rs"]
mod manual;
mod output;

use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches};

use crate::cli::CtlArgs;
use crate::cluster::change_settings::Unfinished;
use crate::cluster::settings::CtlSettings;
use crate::commands::{CtlCommand, hash_password, only_prints, run_command};
use crate::output::{OutputFormat, report};

fn main() -> ExitCode {
    let matches = output::help::grouped(report::with_option(CtlArgs::command())).get_matches();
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
            error.downcast_ref::<Unfinished>().map_or(ExitCode::FAILURE, |end| end.status.into())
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

fn run(arguments: &CtlArgs) -> anyhow::Result<()> {
    if let CtlCommand::Why(args @ cli::WhyArgs { file: Some(file), .. }) = &arguments.command {
        return commands::why::of_file(file, args);
    }
    if matches!(arguments.command, CtlCommand::HashPassword) {
        return hash_password();
    }
    match &arguments.command {
        CtlCommand::List(args) if args.fleet.all => return block_on(commands::fleet::list(arguments, args)),
        CtlCommand::Top { fleet, batch, .. } if fleet.all => {
            return block_on(commands::top::all(arguments, fleet, *batch));
        }
        _ => {}
    }
    let settings = CtlSettings::read(arguments)?;
    let done = block_on(run_command(&settings, &arguments.command));
    if done.as_ref().is_err_and(|error| !is_broken_pipe(error)) {
        settings.warnings.iter().for_each(output::prompt::note);
    }
    done
}

fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("the system is out of resources")?;
    runtime.block_on(command)
}
