//! The command `matriarch-chaos damage`: one fault in one file on one member, for every kind of file. It is the method
//! of "Redundancy Does Not Imply Fault Tolerance" (Ganesan et al., FAST 2017).

mod cell;
mod files;

use std::cell::RefCell;
use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use matriarch_dcs::Moment;
use serde_json::json;

pub use self::cell::play;
pub use self::files::{FileKind, Harm};
use crate::cluster::sql::SqlSession;
use crate::{Cluster, Spec};

/// Which cells to play.
#[derive(Debug, Args)]
pub struct DamageArgs {
    /// Only these kinds of files.
    #[arg(long, value_enum, value_delimiter = ',')]
    kind: Vec<FileKind>,
    /// Only these faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    harm: Vec<Harm>,
    /// Only this role.
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Chooses the file of each kind, and the place in it.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many clusters run at once.
    #[arg(long, default_value_t = 4)]
    clusters: usize,
    /// Adds so many tables that a member does not count as small.
    #[arg(long)]
    large: bool,
    /// How the host goes down.
    #[arg(long, value_enum, default_value_t = Reboot::Crash)]
    reboot: Reboot,
    /// The directory with the programs of Postgres.
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
}

/// The role of the member when its file is harmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Role {
    Leader,
    Standby,
}

/// How the host of the harmed file goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Reboot {
    /// All its processes are killed, and then the file is harmed.
    Crash,
    /// The file is harmed under the running server, which is then shut down.
    Shutdown,
}

/// One fault.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "the types say it")]
pub struct Cell {
    pub kind: FileKind,
    pub harm: Harm,
    pub role: Role,
}

impl Cell {
    /// Returns the whole matrix, each cell with its seed.
    #[must_use]
    pub fn all(seed: u64) -> Vec<(Self, u64)> {
        let (mut random, mut cells) = (fastrand::Rng::with_seed(seed), Vec::new());
        for &harm in Harm::value_variants() {
            for &kind in FileKind::value_variants() {
                cells.extend(
                    Role::value_variants().iter().map(|&role| (Self { kind, harm, role }, random.u64(..))),
                );
            }
        }
        cells
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} {:?}", self.kind, self.harm, self.role)
    }
}

/// A generated cluster that can prepare a transaction.
#[must_use]
pub fn spec() -> Spec {
    Spec::generated(3).dcs(&json!({"postgresql": {"parameters": {"max_prepared_transactions": 2}}}))
}

/// Adds more files than statements wait for after a reboot.
///
/// # Errors
/// If the leader does not make them.
pub async fn make_large(cluster: &Cluster) -> anyhow::Result<()> {
    let (leader, _) = cluster.roles().await?;
    let tables = "do $$ begin for n in 1..1100 loop
        execute format('create table ballast_%s (a text primary key)', n); if n % 100 = 0 then commit; end if;
        end loop; end $$";
    SqlSession::open(leader.postgres, cell::TIMEOUT).await?.rows(tables, cell::TIMEOUT).await.map(drop)
}

/// Plays the cells, and prints a line for each. A cluster is used until a cell fails. The exit status is 1 then.
///
/// # Errors
/// If a cluster cannot be started.
pub async fn run(asked: &DamageArgs) -> anyhow::Result<ExitCode> {
    let mut cells = Cell::all(asked.seed);
    cells.retain(|(cell, _)| {
        (asked.kind.is_empty() || asked.kind.contains(&cell.kind))
            && (asked.harm.is_empty() || asked.harm.contains(&cell.harm))
            && asked.role.is_none_or(|role| role == cell.role)
    });
    let (count, waiting) = (cells.len(), RefCell::new(cells.into_iter()));
    let next = || waiting.borrow_mut().next();
    let worker = async |_| {
        let (mut kept, mut right) = (None, 0);
        while let Some((cell, seed)) = next() {
            let cluster = match kept.take() {
                Some(cluster) => cluster,
                None => {
                    let cluster = Cluster::healthy(
                        Spec { postgres: asked.postgres.clone(), ..spec() }.own("its files are damaged"),
                    )
                    .await?;
                    if asked.large {
                        make_large(&cluster).await?;
                    }
                    cluster
                }
            };
            let (began, played) = (Moment::now(), play(&cluster, cell, asked.reboot, seed).await);
            let seconds = Moment::now().since(began).as_secs();
            match played {
                Ok(file) => {
                    println!("right {seconds:3} s  {cell}: {file}");
                    (kept, right) = (Some(cluster), right + 1);
                }
                Err(error) => {
                    println!(
                        "WRONG {seconds:3} s  {cell}: {}",
                        format!("{error:#}").lines().next().unwrap_or_default()
                    );
                    eprintln!("{cell}: {error:#}\n{}", cluster.report());
                }
            }
        }
        anyhow::Ok(right)
    };
    let right: usize = try_join_all((0..asked.clusters).map(worker)).await?.into_iter().sum();
    println!("{right} of {count} cells are right");
    Ok(if right == count { ExitCode::SUCCESS } else { ExitCode::from(1) })
}
