//! Records how long each test has used clusters, to show where the time of a run goes.
//! If `MATRIARCH_TEST_TIMES` names a file, each test appends a line to it, with tabs between: the seconds without the
//! wait for a slot, the number of clusters that it has built, its name, and the kind of its clusters.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Write as _;

use matriarch_dcs::Moment;
use serde_json::Value;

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
    is_generated: bool,
    turned_off: BTreeSet<&'static str>,
}

/// Notes that this thread's test has got a cluster: a new one, or that of an earlier test.
pub(crate) fn count_cluster(spec: &Spec, is_new: bool) {
    TEST.with_borrow_mut(|test| {
        let test = test.get_or_insert_with(|| TestTime {
            name: std::thread::current().name().unwrap_or_default().to_owned(),
            began: Moment::now(),
            built: 0,
            is_generated: true,
            turned_off: BTreeSet::new(),
        });
        test.built += u32::from(is_new);
        test.is_generated &= spec.is_generated;
        test.turned_off.extend((spec.etcd > 0).then_some("raft"));
    });
    spec.local.iter().chain([&spec.dcs]).for_each(note_settings);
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

impl Drop for TestTime {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os("MATRIARCH_TEST_TIMES") else { return };
        let seconds = Moment::now().since(self.began).as_secs_f32();
        let kind = match Vec::from_iter(self.turned_off.iter().copied()).join(", ") {
            _ if !self.is_generated => "like Patroni".to_owned(),
            off if off.is_empty() => "generated".to_owned(),
            off => format!("generated without {off}"),
        };
        let line = format!("{seconds:.1}\t{}\t{}\t{kind}\n", self.built, self.name);
        let file = std::fs::File::options().create(true).append(true).open(path);
        let _best_effort = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}
