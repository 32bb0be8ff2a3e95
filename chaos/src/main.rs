//! The program `matriarch-chaos`: parses the command line and runs the command.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use matriarch_chaos::bench::{self, BenchArgs, load};
use matriarch_chaos::cluster::{hosts, process, relay};
use matriarch_chaos::damage::{self, DamageArgs};
use matriarch_chaos::demo::{self, live};
use matriarch_chaos::drill::DrillArgs;
use matriarch_chaos::run::canary::CanaryArgs;
use matriarch_chaos::run::command::RunArgs;
use matriarch_chaos::{HaProgram, StoreSpec, drill, replay, run};

/// Runs clusters on one machine for demos, benchmarks and fault tests.
#[derive(Debug, Parser)]
#[command(version)]
struct ChaosCli {
    #[command(subcommand)]
    command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Shows three nodes behind HAProxy, with a writing client, in matriarchctl top.
    Demo {
        /// Run one failover only; the exit status says if it succeeded.
        #[arg(long)]
        once: bool,
        /// With --once: record the view of the failover as a moving picture (SVG).
        #[arg(long, value_name = "FILE", requires = "once")]
        record: Option<PathBuf>,
        /// The coordinator to show.
        #[arg(long, value_enum, default_value = "matriarch")]
        program: HaProgram,
        /// The store of the cluster [default: embedded; etcd for Patroni]
        #[arg(long, value_enum)]
        store: Option<StoreSpec>,
    },
    /// Runs the example of the page "Sharding": two shards and a router, and a failover of one shard under writes.
    Shards,
    /// Measures clusters of matriarch and Patroni: what they cost, and the outages that the same
    /// faults cause for the same clients.
    Bench(BenchArgs),
    /// Causes faults in a real cluster with clients, from a scenario or at random, and checks the
    /// invariants.
    Run(RunArgs),
    /// Repeats GitLab's incident of 31 January 2017 on a real cluster: `rm -rf` on the primary, at
    /// the wrong prompt.
    #[command(name = "gitlab-2017")]
    Gitlab2017(DrillArgs),
    /// Runs daemons that lack a safety on purpose; an invariant must notice each.
    Canaries(CanaryArgs),
    /// Damages each kind of file on a leader and on a standby; no client may read a wrong answer.
    Damage(DamageArgs),
    /// Lists the scenarios for run.
    List,
    /// Checks a recorded run again, and writes its page again.
    Report {
        /// The JSON file of a run.
        file: PathBuf,
    },
    /// Repeats the recorded decisions of nodes with this version, and shows the differences.
    ///
    /// The exit status is 0 without differences, 1 with differences, 2 if something cannot be read.
    Replay {
        /// A node's matriarch.recorder.dir, or a file in it.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Maximum number of differences to show.
        #[arg(long, default_value_t = 5)]
        show: usize,
    },
    /// Requests one HTTP path as fast as possible, and prints the rate.
    #[command(hide = true)]
    Load {
        /// The server.
        server: SocketAddr,
        /// The path to ask for.
        #[arg(long, default_value = "/primary")]
        path: String,
        /// Connections at the same time.
        #[arg(long, default_value_t = 16)]
        connections: usize,
        /// For how long.
        #[arg(long, default_value_t = 5)]
        seconds: u64,
    },
    /// Connects to a port. The exit status is 0 if something answered, otherwise 1.
    #[command(hide = true)]
    Knock {
        /// The port.
        at: SocketAddr,
    },
    /// Relays the traffic between the members of an embedded store.
    #[command(hide = true)]
    Relay {
        /// LISTEN=MEMBER, two addresses each.
        pairs: Vec<String>,
    },
    /// Waits for the end of stdin, then ends every process of a cluster and removes its directory.
    #[command(hide = true)]
    Reap {
        /// The cluster's directory.
        dir: PathBuf,
    },
}

/// Prints the error and exits with 2 if a command could not run. Exit status 1 means that an invariant was
/// broken.
fn exit_code(ended: anyhow::Result<ExitCode>) -> ExitCode {
    ended.unwrap_or_else(|error| {
        eprintln!("Error: {error:#}");
        ExitCode::from(2)
    })
}

fn replay(files: &[PathBuf], show: usize) -> ExitCode {
    match replay::run(files, show) {
        Ok(replayed) => {
            print!("{}", replayed.shown);
            println!("{}", replayed.summary());
            if replayed.different == 0 { ExitCode::SUCCESS } else { ExitCode::from(1) }
        }
        Err(error) => {
            eprintln!("Error: {error:#}");
            ExitCode::from(2)
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    run_command(ChaosCli::parse().command).await
}

async fn run_command(command: ChaosCommand) -> anyhow::Result<ExitCode> {
    match command {
        ChaosCommand::Demo { once, record, program, store } => {
            let store = store.unwrap_or(match program {
                HaProgram::Matriarch => StoreSpec::Embedded,
                HaProgram::Patroni => StoreSpec::Etcd,
            });
            if (program, store) == (HaProgram::Patroni, StoreSpec::Embedded) {
                anyhow::bail!("Patroni keeps its records in etcd: leave --store out, or write --store etcd");
            }
            match once {
                true => demo::once(program, store, record.as_deref()).await,
                false => live::watch(program, store).await,
            }?;
        }
        ChaosCommand::Shards => demo::shards::run().await.map(drop)?,
        ChaosCommand::Bench(asked) => tokio::select! {
            done = bench::run(&asked) => done,
            _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted; everything is being stopped"),
        }?,
        ChaosCommand::Load { server, path, connections, seconds } => {
            let load = load::run(server, &path, connections, Duration::from_secs(seconds)).await;
            println!("{}", serde_json::to_string(&load)?);
        }
        ChaosCommand::Run(asked) => return Ok(exit_code(run::command::run(&asked).await)),
        ChaosCommand::Canaries(asked) => return Ok(exit_code(run::canary::run(&asked).await)),
        ChaosCommand::Damage(asked) => return Ok(exit_code(damage::run(&asked).await)),
        ChaosCommand::Gitlab2017(asked) => {
            drill::gitlab::run(&asked).await.map_err(|why| anyhow::anyhow!("{why:#}"))?;
        }
        ChaosCommand::List => print!("{}", run::command::list()),
        ChaosCommand::Report { file } => return Ok(exit_code(run::command::report(&file))),
        ChaosCommand::Knock { at } => {
            return Ok(if hosts::connect_probe::try_connect(at).await {
                ExitCode::SUCCESS
            } else {
                ExitCode::from(1)
            });
        }
        ChaosCommand::Replay { files, show } => return Ok(replay(&files, show)),
        ChaosCommand::Relay { pairs } => relay::run(&pairs).await?,
        ChaosCommand::Reap { dir } => process::reap(&dir),
    }
    Ok(ExitCode::SUCCESS)
}
