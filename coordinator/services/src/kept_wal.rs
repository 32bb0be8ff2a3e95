//! Raises an alarm if WAL that is never given up will fill the disk: that of the archive, or of a slot that is not a
//! member's.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use matriarch_api::problem::{Kind, Problem, Topic};
use matriarch_api::statistics::Statistics;
use matriarch_dcs::Moment;
use matriarch_member::context::Context;
use matriarch_postgres::run_blocking;

/// The amount of retained WAL below which no alarm is raised, in bytes.
const MIN_KEPT_WAL: u64 = 128 << 20;
/// The growth is averaged over this time.
const WINDOW: Duration = Duration::from_secs(3600);

/// What WAL is kept for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Archive,
    Slot(String),
}

/// The kept WAL in the recent readings.
#[derive(Debug, Default)]
pub struct KeptWal {
    /// The bytes of each holder, oldest reading first.
    readings: VecDeque<(Moment, BTreeMap<Holder, u64>)>,
    /// The hours that the alarm says.
    told: Option<f64>,
}

impl KeptWal {
    /// Raises or ends the alarm.
    pub async fn check(&mut self, context: &Context, stats: &Statistics) {
        let wal = context.settings.paths.wal();
        let Ok(free) = run_blocking(move || matriarch_data_dir::free_space(&wal)).await else { return };
        let is_of_member = |slot: &String| {
            context.view.status.retain_slots.contains(slot)
                || context.view.members.keys().any(|name| matriarch_core::slot_name(name.as_str()) == *slot)
        };
        let slots = stats.slots.iter().filter(|(slot, _)| !is_of_member(slot));
        let slots = slots.map(|(slot, kept)| (Holder::Slot(slot.clone()), *kept));
        let kept = slots.chain([(Holder::Archive, stats.unarchived_bytes)]).collect();
        let Some((problem, hours)) = self.add(Moment::now(), kept, free) else {
            self.told = None;
            return context.problems.clear(Kind::KeptWal);
        };
        // A problem keeps its text while only its numbers change.
        if self.told.zip(hours).is_none_or(|(told, now)| now < told / 2.0 || now > told * 2.0) {
            if self.told.is_some() && hours.is_some() {
                context.problems.clear(Kind::KeptWal);
            }
            self.told = hours;
        }
        context.problems.report(problem);
    }

    /// Adds a reading. If the kept WAL has a tenth of the `free` bytes, returns the alarm, and the hours that are left
    /// if it grows.
    fn add(&mut self, now: Moment, kept: BTreeMap<Holder, u64>, free: u64) -> Option<(Problem, Option<f64>)> {
        self.readings.retain(|(at, _)| now.since(*at) <= WINDOW);
        let most =
            kept.iter().max_by_key(|(_, bytes)| **bytes).map(|(holder, bytes)| (holder.clone(), *bytes));
        self.readings.push_back((now, kept));
        let (holder, kept) = most.filter(|(_, kept)| *kept >= MIN_KEPT_WAL.max(free / 10))?;
        let earlier =
            self.readings.iter().map(|(at, all)| (all.get(&holder).copied().unwrap_or_default(), *at));
        // The consumer may have stopped during the window.
        let (least, since) = earlier.rev().min_by_key(|(bytes, _)| *bytes)?;
        let hours = (least < kept)
            .then(|| free as f64 / (kept - least) as f64 * now.since(since).as_secs_f64() / 3600.0);
        let left = match hours {
            Some(hours) => format!("the disk will be full in {hours:.1} hours"),
            None => format!("the disk will be full after {} MB more", free >> 20),
        };
        let (name, remedy) = match holder {
            Holder::Archive => ("the archive".to_owned(), "correct the archive".to_owned()),
            // The name of a slot has only letters, digits and `_`.
            Holder::Slot(slot) => (
                format!("the slot {slot}"),
                format!(
                    "let its consumer catch up, or give up what it has not read with SELECT \
                     pg_drop_replication_slot('{slot}') on this member"
                ),
            ),
        };
        let cause = format!("{} MB of WAL are kept for {name}, and {left}", kept >> 20);
        let remedy = format!("{remedy}; see Troubleshooting: The disk is filling up");
        Some((Topic::from(Kind::KeptWal).because(cause, &remedy), hours))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_has_the_hours_that_are_left_and_the_command() {
        let mut kept = KeptWal::default();
        let mut read = |minutes: u64, gigabytes: u64| {
            let reading = [(Holder::Slot("barman".into()), gigabytes << 30), (Holder::Archive, 0)];
            kept.add(Moment(0) + Duration::from_secs(60 * minutes), reading.into(), 20 << 30)
        };
        assert!([read(0, 0), read(10, 0), read(20, 1)].iter().all(Option::is_none));
        assert_eq!(read(25, 5).unwrap().1, Some(1.0));
        let (problem, hours) = read(40, 5).unwrap();
        assert_eq!(hours, Some(2.0), "a quiet minute does not hide the time");
        assert!(problem.remedy.contains("SELECT pg_drop_replication_slot('barman')"));
        assert_eq!(read(200, 5).unwrap().1, None);
    }
}
