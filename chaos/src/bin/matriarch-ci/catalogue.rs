//! Lists all that `.ci/run` can run: the tests on clusters, and commands such as a part of the pages.

use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use matriarch_chaos::scenarios::RANDOM;

/// The command that runs the tests on clusters.
pub const CLUSTER_TESTS: [&str; 6] = ["cargo", "test", "--workspace", "--test", "clusters", "--"];
/// The start of the command that plays faults. Its clients must leave the cores to the others.
const CHAOS: &str = "target/debug/matriarch-chaos run --light --to target/ci/reports";

/// A test on a cluster, or a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// Its name in the output, in `--only` and in the areas.
    pub name: String,
    /// `None` for a test on a cluster.
    pub command: Option<ShellCommand>,
}

/// A command line that fails if the check does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShellCommand {
    /// The line, for `sh`.
    pub line: String,
    /// How busy it keeps the machine, as a number of tests on clusters.
    pub load: usize,
    /// How long it takes beside others. It is not begun if the budget has less.
    pub duration: Duration,
}

impl Check {
    /// A test on a cluster.
    pub fn test(name: &str) -> Self {
        Self { name: name.to_owned(), command: None }
    }

    fn command(name: &str, line: &str, load: usize, seconds: u64) -> Self {
        let command = ShellCommand { line: line.to_owned(), load, duration: Duration::from_secs(seconds) };
        Self { name: name.to_owned(), command: Some(command) }
    }
}

/// All checks.
#[derive(Debug)]
pub struct Catalogue {
    /// The style and the README's test command. No test on a cluster runs beside them.
    pub quick: Vec<Check>,
    /// The random run, and the tests on clusters that show a guarantee.
    pub always: Vec<Check>,
    /// All others.
    pub optional: Vec<Check>,
    /// The names of all tests that show a guarantee, without their modules.
    pub guarantees: Vec<String>,
}

impl Catalogue {
    /// Asks the built tests for their names, and reads the others from the repository.
    pub fn read(seed: u64) -> anyhow::Result<Self> {
        let guarantees = guarantees(&std::fs::read_to_string("docs/src/guarantees.md")?);
        let is_guarantee = |test: &Check| guarantees.iter().any(|name| is_named(&test.name, name));
        let (shown, mut optional): (Vec<Check>, Vec<Check>) =
            cluster_tests()?.into_iter().partition(is_guarantee);
        optional.extend(commands(&std::fs::read_to_string("chaos/tests/pages/play.py")?));
        // Its cluster can have eight hosts, and must recover in time. So it has the machine for itself.
        let random = Check::command(RANDOM, &format!("{CHAOS} --random --duration 2m --seed {seed}"), 6, 180);
        let quick = vec![
            Check::command("style", ".ci/style", 2, 60),
            Check::command("cargo-test", "cargo test --no-fail-fast", 4, 400),
        ];
        Ok(Self { quick, always: [vec![random], shown].concat(), optional, guarantees })
    }

    /// All but the quick checks, in steps. Only the whole of the pages finds a command that no part has.
    pub fn everything(&self) -> [(&'static str, Vec<Check>); 2] {
        let all = self.always.iter().chain(&self.optional).filter(|check| !check.name.starts_with("pages::"));
        let (random, mut others): (Vec<Check>, Vec<Check>) =
            all.cloned().partition(|check| check.name == RANDOM);
        others.push(whole_pages());
        [("random faults", random), ("clusters, other programs and pages", others)]
    }

    /// The checks that have one of these names. If none has a name, those whose names begin with it.
    pub fn named(&self, names: &[String]) -> anyhow::Result<Vec<Check>> {
        let pages = whole_pages();
        let all = || self.quick.iter().chain(&self.always).chain(&self.optional).chain([&pages]);
        let mut found: Vec<Check> = Vec::new();
        for name in names {
            let is_exact = all().any(|check| check.name == *name);
            let fits =
                |check: &&Check| if is_exact { check.name == *name } else { check.name.starts_with(name) };
            anyhow::ensure!(all().any(|check| fits(&check)), "no check has a name that begins with {name}");
            let new: Vec<Check> =
                all().filter(fits).filter(|check| !found.contains(check)).cloned().collect();
            found.extend(new);
        }
        Ok(found)
    }
}

/// True if the full name of a test ends with this name.
pub fn is_named(test: &str, name: &str) -> bool {
    test.rsplit("::").next() == Some(name)
}

/// The tests in the table of guarantees. A name with a hyphen is a scenario, and one test plays them all.
fn guarantees(page: &str) -> Vec<String> {
    let table = page.lines().skip_while(|line| !line.contains("| shown by |"));
    let cells = table.take_while(|line| line.starts_with('|')).filter_map(|row| row.rsplit('|').nth(1));
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|name| !name.contains('-'))
        .map(str::to_owned)
        .collect()
}

fn cluster_tests() -> anyhow::Result<Vec<Check>> {
    let [program, args @ ..] = CLUSTER_TESTS;
    let listed = Command::new(program).args(args).arg("--list").output().context("run cargo")?;
    anyhow::ensure!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    let names = String::from_utf8(listed.stdout)?;
    Ok(names.lines().filter_map(|line| line.strip_suffix(": test")).map(Check::test).collect())
}

fn whole_pages() -> Check {
    Check::command("pages", "cargo test --workspace --test pages", 6, 600)
}

/// The optional checks that are not tests on clusters. `play` is the script of the pages, which names its parts.
pub fn commands(play: &str) -> Vec<Check> {
    let mut all: Vec<Check> =
        ["manifests", "newest-postgres", "newer-etcd", "newer-pgbouncer-and-pgbackrest"]
            .map(|name| Check::command(name, &format!(".ci/other-programs {name}"), 4, 360))
            .into();
    let parts = play.lines().filter(|line| line.starts_with("PARTS"));
    for part in parts.flat_map(|line| line.split('"').skip(1).step_by(2)) {
        let line = format!("MATRIARCH_PAGES_PART={part} cargo test --workspace --test pages");
        all.push(Check::command(&format!("pages::{part}"), &line, 2, 480));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guarantees_are_the_last_column_of_their_table() {
        let page =
            "`a`\n\n| guarantee | shown by |\n|---|---|\n| `b` holds | `c`, `d`, `e-f` |\n\n| e | `f` |\n";
        assert_eq!(guarantees(page), ["c", "d"]);
        assert!(guarantees(include_str!("../../../../docs/src/guarantees.md")).len() > 10);
    }
}
