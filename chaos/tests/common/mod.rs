//! What the test programs `smoke` and `clusters` share. It has no tests: they would run twice.

pub mod backups;
pub mod divergence;
pub mod requirements;
pub mod sentences;
pub mod succession;
