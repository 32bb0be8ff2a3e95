//! Records how long each test has used clusters, to show where the time of a run goes.
//! If `MATRIARCH_TEST_TIMES` names a file, each test appends a line to it, with tabs between: the seconds without the
//! wait for a slot, the number of clusters that it has built, and its name.

use std::cell::RefCell;
use std::io::Write as _;

use matriarch_dcs::Moment;

thread_local! {
    /// Each test has a thread with its name, so this is dropped at the end of the test.
    static TEST: RefCell<Option<TestTime>> = const { RefCell::new(None) };
}

struct TestTime {
    name: String,
    began: Moment,
    built: u32,
}

/// Notes that this thread's test has got a cluster: a new one, or that of an earlier test.
pub(crate) fn count_cluster(is_new: bool) {
    TEST.with_borrow_mut(|test| {
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        test.get_or_insert_with(|| TestTime { name, began: Moment::now(), built: 0 }).built +=
            u32::from(is_new);
    });
}

impl Drop for TestTime {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os("MATRIARCH_TEST_TIMES") else { return };
        let seconds = Moment::now().since(self.began).as_secs_f32();
        let line = format!("{seconds:.1}\t{}\t{}\n", self.built, self.name);
        let file = std::fs::File::options().create(true).append(true).open(path);
        let _best_effort = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}
