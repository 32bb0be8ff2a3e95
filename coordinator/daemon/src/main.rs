//! The daemon. It runs next to one Postgres server, starts the node and the services, and joins them to the REST API.

mod commands;
#[cfg(test)]
mod formats;
#[cfg(test)]
#[path = "../../../packaging/manual.rs"]
mod manual;
mod rest;
mod startup;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand};

/// Keeps a PostgreSQL cluster available: the daemon beside one Postgres server.
#[derive(Parser)]
#[command(name = "matriarch", disable_version_flag = true, args_conflicts_with_subcommands = true)]
#[command(mut_arg("restore_from", |option| option.requires_all(["members", "configfile"])))]
struct DaemonCli {
    #[command(subcommand)]
    command: Option<DaemonCommand>,
    /// The configuration: a YAML file, or a directory of them
    configfile: Option<PathBuf>,
    /// Print the version
    #[arg(long)]
    version: bool,
    /// Check the configuration, print every problem, and exit
    #[arg(long)]
    validate_config: bool,
    /// With --validate-config: ignore ports that are in use
    #[arg(short, long, requires = "validate_config")]
    ignore_listen_port: bool,
    /// With --validate-config: print the merged configuration, without passwords
    #[arg(short, long, requires = "validate_config")]
    print: bool,
    /// Write a configuration for a new node to CONFIGFILE, which must not exist, or print it
    #[arg(long, conflicts_with = "validate_config")]
    generate_sample_config: bool,
    /// Write a configuration for the Postgres server that runs here, or if there is none, for a new
    /// cluster; or print it
    #[arg(long, conflicts_with_all = ["validate_config", "generate_sample_config"])]
    generate_config: bool,
    /// With --generate-config: how to connect to that server as a superuser [default: libpq's
    /// variables]
    #[arg(long, requires = "generate_config")]
    dsn: Option<String>,
    /// With --generate-config: Patroni's configuration on this host. Its running cluster, on any store, is prepared
    /// for a move to the embedded store. --members may add a witness
    #[arg(long, requires = "generate_config", value_name = "FILE")]
    #[arg(conflicts_with_all = ["dsn", "name", "scope", "memory", "restore_from"])]
    from_patroni: Option<PathBuf>,
    #[command(flatten)]
    new_cluster: commands::generate_config::NewClusterArgs,
}

#[derive(Subcommand)]
enum DaemonCommand {
    /// Run the daemon
    Run {
        /// The configuration: a YAML file, or a directory of them
        configfile: Option<PathBuf>,
    },
    /// Run the daemon in a container, with a configuration from the environment
    Container(commands::container::ContainerArgs),
    /// Run a witness: a voting member of the embedded store, without Postgres
    Witness {
        /// A configuration with the section raft: a YAML file, or a directory of them
        configfile: Option<PathBuf>,
    },
    /// Make this host a member of a running cluster, with the arguments that matriarchctl member add prints
    Join(commands::join::JoinArgs),
    /// Check a configuration, print every problem, and exit
    Check {
        /// The configuration: a YAML file, or a directory of them [default:
        /// /etc/matriarch/matriarch.yml]
        configfile: Option<PathBuf>,
    },
    /// Internal: answer health checks until the next daemon runs
    #[command(hide = true)]
    HealthChecks { lease_end: u64, configfile: Option<PathBuf> },
    /// Internal: let a stopped primary start only as a standby, while no daemon runs
    #[command(hide = true)]
    StandbyOnly { state_directories: Vec<PathBuf> },
    /// Internal: print the verdict of the leader, in a hook of the Helm chart
    #[command(hide = true)]
    HelmHook { statefulset: String, phase: matriarch_services::kubernetes::helm::Phase },
    /// Print a JSON schema of the configuration, for editors
    Schema,
    /// Check this host: print what the daemon lacks here and how to correct it; changes nothing
    Doctor {
        /// The configuration: a YAML file, or a directory of them [default:
        /// /etc/matriarch/matriarch.yml]
        configfile: Option<PathBuf>,
    },
    /// Read an entry of the quarantine with psql or another client, from a temporary copy
    Inspect(matriarch_services::backup::inspect::InspectArgs),
    /// Protect the shells of this host: the prompt shows the role, and rm and mv refuse data
    /// directories
    #[command(disable_help_flag = true)]
    Guard {
        /// install CONFIG, remove or status, each with --root DIR for another root
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Open a shell that cannot write or delete the node's data, not even as root
    #[command(disable_help_flag = true)]
    Shell {
        /// The configuration, and optionally a command to run instead of the shell
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

fn main() -> ExitCode {
    matriarch_os::root::withhold_from_programs();
    if let Some(error) = matriarch_postgres::upgrade::private_server::run_as_pg_ctl() {
        eprintln!("matriarch: pg_ctl cannot be started: {error}");
        return ExitCode::FAILURE;
    }
    let cli = DaemonCli::parse();
    if cli.version {
        println!("{}", startup::version_text());
        return ExitCode::SUCCESS;
    }
    let ended = match cli.command {
        _ if startup::pid1::is_first() => startup::pid1::run(),
        Some(DaemonCommand::Check { configfile } | DaemonCommand::Doctor { configfile })
            if commands::witness::is_meant(config_file(configfile.clone()).as_deref()) =>
        {
            commands::witness::check(config_file(configfile).as_deref())
        }
        Some(DaemonCommand::Container(args)) => run(commands::container::run(&args)),
        Some(DaemonCommand::HelmHook { statefulset, phase }) => run(async {
            matriarch_services::kubernetes::helm::hear_verdict(&statefulset, phase).await.map(|()| 0)
        }),
        Some(DaemonCommand::Join(args)) => run(commands::join::run(&args)),
        Some(DaemonCommand::Check { configfile }) => {
            let file = config_file(configfile);
            run(async {
                commands::as_owner_of(file.as_deref(), async || commands::check::run(file.as_deref()).await)
            })
        }
        Some(DaemonCommand::Doctor { configfile }) => {
            let file = config_file(configfile);
            run(async {
                commands::as_owner_of(file.as_deref(), async || commands::doctor::run(file.as_deref()).await)
            })
        }
        Some(DaemonCommand::Inspect(args)) => {
            let file = config_file(args.config.clone());
            run(async {
                commands::as_owner_of(file.as_deref(), async || {
                    matriarch_services::backup::inspect::run(file.as_deref(), &args).await
                })
            })
        }
        Some(DaemonCommand::HealthChecks { lease_end, configfile }) => {
            run(startup::health_checks::answer_health_checks(
                matriarch_dcs::Moment(lease_end),
                configfile.as_deref(),
            ))
        }
        Some(DaemonCommand::StandbyOnly { state_directories }) => {
            run(async { commands::standby_only::run(&state_directories).map(|()| 0) })
        }
        Some(DaemonCommand::Schema) => {
            println!("{:#}", matriarch_config::schema());
            Ok(0)
        }
        Some(DaemonCommand::Guard { arguments }) => Err(exec_guard(&arguments)),
        Some(DaemonCommand::Shell { arguments }) => {
            Err(exec_guard(&[vec!["shell".into()], arguments].concat()))
        }
        Some(DaemonCommand::Witness { configfile }) => run(commands::witness::run(configfile.as_deref())),
        Some(DaemonCommand::Run { configfile }) => run_node(configfile.as_deref()),
        None if cli.validate_config => {
            return exit(commands::check::validate(
                cli.configfile.as_deref(),
                cli.ignore_listen_port,
                cli.print,
            ));
        }
        None if cli.generate_sample_config => commands::generate_config::sample(cli.configfile.as_deref()),
        None if cli.generate_config => {
            let (file, dsn) = (cli.configfile.as_deref(), cli.dsn.as_deref());
            if let Some(patroni) = &cli.from_patroni {
                run(commands::from_patroni::run(patroni, file, &cli.new_cluster))
            } else if cli.new_cluster.is_new() || !commands::generate_config::server_runs(dsn) {
                let dir = file.and_then(|file| Some(std::path::absolute(file).ok()?.parent()?.to_owned()));
                let generate =
                    async || commands::generate_config::of_new_cluster(file, dsn, &cli.new_cluster).await;
                run(async { commands::as_owner_of(dir.as_deref(), generate) })
            } else {
                run(commands::generate_config::of_server(file, dsn))
            }
        }
        None => run_node(cli.configfile.as_deref()),
    };
    match ended {
        Ok(code) => exit(code),
        Err(error) => {
            eprintln!("matriarch: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The given file, or that of the package if there is one. Without both, the environment configures
/// the node.
fn config_file(given: Option<PathBuf>) -> Option<PathBuf> {
    let file = PathBuf::from(matriarch_config::NODE_FILE);
    given.or_else(|| file.try_exists().unwrap_or(true).then_some(file))
}

/// Runs the daemon or a witness, so that one systemd unit serves both.
fn run_node(file: Option<&std::path::Path>) -> anyhow::Result<i32> {
    if commands::witness::is_meant(file) {
        run(commands::witness::run(file))
    } else {
        run(startup::run(file))
    }
}

fn run(program: impl Future<Output = anyhow::Result<i32>>) -> anyhow::Result<i32> {
    startup::install_tls_provider()?;
    matriarch_os::malloc::configure();
    // Threads start only when needed. A name service that hangs keeps many, and reads of the disk need one too.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(128).build()?;
    let code = runtime.block_on(program);
    runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    code
}

/// Replaces this process with `matriarch-guard`, which is small enough to run at every prompt.
/// Returns only on an error.
fn exec_guard(arguments: &[OsString]) -> anyhow::Error {
    let program = std::env::current_exe().map(|own| own.with_file_name("matriarch-guard"));
    let failed = program.and_then(|program| Err(Command::new(program).args(arguments).exec()));
    let error = failed.map_or_else(|error| error, |never: !| never);
    anyhow::anyhow!(
        "matriarch-guard cannot be started ({error}): install it in the same directory as matriarch"
    )
}

fn exit(code: i32) -> ExitCode {
    u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from)
}

#[cfg(test)]
mod manual_tests {
    use clap::CommandFactory as _;

    #[test]
    fn the_manual_and_the_completions_are_up_to_date() {
        let old = super::manual::outdated(&super::DaemonCli::command()).unwrap();
        assert_eq!(
            old,
            Vec::<String>::new(),
            "run MATRIARCH_BLESS=1 cargo test -p matriarch --bin matriarch"
        );
    }
}
