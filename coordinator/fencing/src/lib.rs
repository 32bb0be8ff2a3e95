//! Code that the daemon and the fencer share: finding the processes of the local instance, killing
//! them, and the protocol between both programs. It does not use the store.

pub mod cgroup;
pub mod deadline;
pub mod former_primary;
pub mod kill;
pub mod last_kill;
pub mod process_table;
pub mod protocol;
pub mod remote;
pub mod test_faults;
