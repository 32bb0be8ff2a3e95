//! Runs checks in their order, as many at a time as the machine bears, until the deadline.
//! Rust's test runner knows no order and no deadline. So it gets batches, each for a part of the time that is left.

use std::time::Duration;

use matriarch_chaos::cluster::process::pause;
use matriarch_chaos::cluster::test_slot::SLOTS;
use matriarch_dcs::Moment;

use crate::catalogue::Check;
use crate::job::{self, Folder, Job, Outcome};

/// A batch gets one check for each such span that is left. That is about half of what fits.
const TIME_FOR_EACH: Duration = Duration::from_secs(10);
/// Nothing is begun with less time than this.
const SHORTEST: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the checks, and prints their outcomes. A command is never interrupted, and neither is a batch with a failure,
/// which prints the reason at its end.
pub fn run(
    mut waiting: Vec<Check>,
    deadline: Option<Moment>,
    folder: &Folder,
) -> anyhow::Result<Vec<(String, Outcome)>> {
    let mut outcomes: Vec<(String, Outcome)> = Vec::new();
    let (mut chosen, mut running): (Vec<Vec<Check>>, Vec<Job>) = (Vec::new(), Vec::new());
    loop {
        let left = deadline.map(|deadline| Moment::now().until(deadline));
        let free = SLOTS.saturating_sub(running.iter().map(Job::load).sum());
        if chosen.is_empty() && free >= SLOTS / 3 {
            chosen = next_jobs(&mut waiting, left);
        }
        if chosen.first().is_some_and(|job| free >= load(job).min(SLOTS / 2)) {
            let checks = chosen.remove(0);
            match checks.iter().all(|check| fits(check, left)) {
                true => running.push(start(checks, folder)?),
                false => outcomes.extend(checks.into_iter().map(|check| (check.name, Outcome::LeftOut))),
            }
            continue;
        }
        if running.is_empty() {
            outcomes.extend(waiting.into_iter().map(|check| (check.name, Outcome::LeftOut)));
            return Ok(outcomes);
        }
        pause(POLL_INTERVAL);
        for job in &mut running {
            outcomes.extend(poll(job)?);
            if left == Some(Duration::ZERO) && !job.has_ended() && !job.is_command() && !job.has_failure() {
                outcomes.extend(job.end()?.into_iter().map(|name| (name, Outcome::LeftOut)));
            }
        }
        running.retain(|job| !job.has_ended());
    }
}

/// Takes the next checks that fit into the time. Returns their tests as one job, and each command as another.
fn next_jobs(waiting: &mut Vec<Check>, left: Option<Duration>) -> Vec<Vec<Check>> {
    let mut room = left.map_or(usize::MAX, |left| (left.as_secs() / TIME_FOR_EACH.as_secs()) as usize);
    let taken = waiting.extract_if(.., |check| {
        let is_taken = room > 0 && fits(check, left);
        room = room.saturating_sub(if is_taken { cost(check) } else { 0 });
        is_taken
    });
    let (tests, commands): (Vec<Check>, Vec<Check>) = taken.partition(|check| check.command.is_none());
    let (tests, commands) =
        ((!tests.is_empty()).then_some(tests), commands.into_iter().map(|check| vec![check]));
    // A few commands run beside the tests. With many, the tests would begin too late.
    match commands.len() > 1 {
        true => tests.into_iter().chain(commands).collect(),
        false => commands.chain(tests).collect(),
    }
}

/// The share of a check in a batch, as a number of usual tests, which take half a minute.
fn cost(check: &Check) -> usize {
    check
        .command
        .as_ref()
        .map_or(1, |command| (command.duration.as_secs() as usize * command.load).div_ceil(30))
}

fn fits(check: &Check, left: Option<Duration>) -> bool {
    let needed = check.command.as_ref().map_or(SHORTEST, |command| command.duration.max(SHORTEST));
    left.is_none_or(|left| left >= needed)
}

fn load(job: &[Check]) -> usize {
    job.iter().map(|check| check.command.as_ref().map_or(1, |command| command.load)).sum()
}

fn start(checks: Vec<Check>, folder: &Folder) -> anyhow::Result<Job> {
    match checks.as_slice() {
        [Check { name, command: Some(command) }] => Job::command(name.clone(), command, folder),
        _ => Job::tests(checks.into_iter().map(|check| check.name).collect(), folder),
    }
}

/// Prints and returns the new outcomes of a job. At its end, prints its output if a check has failed.
fn poll(job: &mut Job) -> anyhow::Result<Vec<(String, Outcome)>> {
    let outcomes = job.new_outcomes()?;
    for (name, outcome) in &outcomes {
        let took = job.is_command().then(|| format!(" ({} s)", Moment::now().since(job.began).as_secs()));
        println!("{outcome:?}: {name}{}", took.unwrap_or_default());
    }
    if job.has_ended() && job.has_failure() {
        let output = job::read(&job.log)?;
        let is_news = |line: &&str| !line.ends_with(" ... ok") && !line.ends_with("for over 60 seconds");
        output.lines().filter(is_news).for_each(|line| println!("{line}"));
    }
    Ok(outcomes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::ShellCommand;

    fn command(name: &str, line: &str, seconds: u64) -> Check {
        let command = ShellCommand { line: line.to_owned(), load: 2, duration: Duration::from_secs(seconds) };
        Check { name: name.to_owned(), command: Some(command) }
    }

    #[test]
    fn each_check_has_one_outcome_and_none_begins_without_its_time() {
        let folder = tempfile::tempdir().unwrap();
        let checks = vec![
            command("a", "true", 1),
            command("b", "false", 1),
            command("c", "exit 77", 1),
            command("d", "false", 7200),
        ];
        let deadline = Moment::now() + Duration::from_hours(1);
        let mut outcomes = run(checks, Some(deadline), &Folder(folder.path().to_owned())).unwrap();
        outcomes.sort_by(|one, other| one.0.cmp(&other.0));
        let outcomes: Vec<Outcome> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
        assert_eq!(outcomes, [Outcome::Passed, Outcome::Failed, Outcome::Ignored, Outcome::LeftOut]);
    }

    #[test]
    fn a_batch_has_the_first_tests_and_shrinks_with_the_time() {
        let tests: Vec<Check> = (0..100).map(|number| Check::test(&number.to_string())).collect();
        let batch = |left: Option<u64>| next_jobs(&mut tests.clone(), left.map(Duration::from_secs)).concat();
        assert_eq!(batch(None), tests);
        assert_eq!(batch(Some(600)), tests[..60]);
        assert_eq!(batch(Some(100)), tests[..10]);
        assert_eq!(batch(Some(59)), []);
    }
}
