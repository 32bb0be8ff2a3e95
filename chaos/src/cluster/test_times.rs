//! Records what each test on clusters has cost, to show where the time of a run goes.
//! If `MATRIARCH_TEST_TIMES` names a file, each test appends a line to it, with tabs between: the seconds without the
//! wait for a slot, the CPU seconds until its new clusters were healthy, the other CPU seconds, the number of clusters
//! that it has built, its name, the kind of its clusters, and why it has not shared one.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_dcs::Moment;
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use crate::cluster::cpu_time;
use crate::cluster::spec::Spec;

/// The settings that are on in a generated cluster.
const FEATURES: [&str; 4] = ["synchronous_mode", "failsafe_mode", "remote_fencing", "tls"];

thread_local! {
    /// Each test has a thread with its name, so this is dropped at the end of the test.
    static TEST: RefCell<Option<TestTime>> = const { RefCell::new(None) };
}

struct TestTime {
    name: String,
    began: Moment,
    built: u32,
    /// The clusters in use, by their directories.
    clusters: BTreeMap<PathBuf, ClusterTime>,
    start_cpu: Duration,
    test_cpu: Duration,
    is_generated: bool,
    turned_off: BTreeSet<&'static str>,
    why_not_shared: BTreeSet<String>,
}

struct ClusterTime {
    /// The part of its CPU time that was counted already.
    counted: Duration,
    is_starting: bool,
}

/// The name of this thread's test.
pub(crate) fn test_name() -> String {
    std::thread::current().name().unwrap_or_default().to_owned()
}

/// Notes that this thread's test has built a cluster.
pub(crate) fn count_new(spec: &Spec, dir: &Path) {
    count(spec, dir, ClusterTime { counted: Duration::ZERO, is_starting: true });
}

/// Notes that this thread's test has got the cluster of an earlier test.
pub(crate) fn count_borrowed(spec: &Spec, dir: &Path) {
    count(spec, dir, ClusterTime { counted: cpu_time::within(dir), is_starting: false });
}

fn count(spec: &Spec, dir: &Path, time: ClusterTime) {
    TEST.with_borrow_mut(|test| {
        let test = test.get_or_insert_with(|| TestTime {
            name: test_name(),
            began: Moment::now(),
            built: 0,
            clusters: BTreeMap::new(),
            start_cpu: Duration::ZERO,
            test_cpu: Duration::ZERO,
            is_generated: true,
            turned_off: BTreeSet::new(),
            why_not_shared: BTreeSet::new(),
        });
        test.built += u32::from(time.is_starting);
        test.clusters.insert(dir.to_owned(), time);
        test.is_generated &= spec.is_generated;
        test.turned_off.extend((spec.etcd > 0).then_some("raft"));
        test.why_not_shared.extend(spec.why_own.map(str::to_owned));
    });
    spec.local.iter().chain([&spec.dcs]).for_each(note_settings);
}

/// Notes that a cluster is healthy. Its start ends with the first time.
pub(crate) fn count_healthy(dir: &Path) {
    TEST.with_borrow_mut(|test| {
        let Some(test) = test else { return };
        if let Some(time) = test.clusters.get_mut(dir).filter(|time| time.is_starting) {
            *time = ClusterTime { counted: cpu_time::within(dir), is_starting: false };
            test.start_cpu += time.counted;
        }
    });
}

/// Notes that this thread's test does not use a cluster any more.
pub(crate) fn count_end(dir: &Path) {
    TEST.with_borrow_mut(|test| {
        let Some(test) = test else { return };
        if let Some(time) = test.clusters.remove(dir) {
            test.test_cpu += cpu_time::within(dir).saturating_sub(time.counted);
        }
    });
}

/// Notes why no other test can have the cluster that this one has borrowed.
pub(crate) fn note_discarded(difference: &anyhow::Error) {
    let why = format!("discarded: {difference:#}").replace(['\n', '\t'], " ");
    TEST.with_borrow_mut(|test| test.as_mut().map(|test| test.why_not_shared.insert(why)));
}

/// Notes which features these changes of the settings turn off.
pub(crate) fn note_settings(changes: &Value) {
    for (key, value) in changes.as_object().into_iter().flatten() {
        // Remote fencing is on without its setting.
        if (value.is_null() && key != "remote_fencing") || value == false || value == "off" {
            let feature = FEATURES.into_iter().find(|feature| feature == key);
            TEST.with_borrow_mut(|test| test.iter_mut().for_each(|test| test.turned_off.extend(feature)));
        }
        note_settings(value);
    }
}

/// True if this thread's test has only generated clusters, and has left their synchronous mode on.
pub(crate) fn has_had_synchronous_commits() -> bool {
    let has_had = |test: &TestTime| test.is_generated && !test.turned_off.contains("synchronous_mode");
    TEST.with_borrow(|test| test.as_ref().is_some_and(has_had))
}

impl Drop for TestTime {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os("MATRIARCH_TEST_TIMES") else { return };
        let seconds = Moment::now().since(self.began).as_secs_f32();
        let own_cpu = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let (start_cpu, test_cpu) = (self.start_cpu.as_secs_f32(), (self.test_cpu + own_cpu).as_secs_f32());
        let kind = match Vec::from_iter(self.turned_off.iter().copied()).join(", ") {
            _ if !self.is_generated => "like Patroni".to_owned(),
            off if off.is_empty() => "generated".to_owned(),
            off => format!("generated without {off}"),
        };
        let (built, name) = (self.built, &self.name);
        let why = Vec::from_iter(self.why_not_shared.iter().map(String::as_str)).join("; ");
        let line = format!("{seconds:.1}\t{start_cpu:.1}\t{test_cpu:.1}\t{built}\t{name}\t{kind}\t{why}\n");
        let file = std::fs::File::options().create(true).append(true).open(path);
        let _best_effort = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}
