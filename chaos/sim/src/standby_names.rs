//! `synchronous_standby_names` of a simulated server, with the parsed value.

use matriarch_core::sync::resolver::RequiredAcks;
use matriarch_core::sync::standby_names;

/// The setting, and what commits wait for.
#[derive(Debug, Clone)]
pub struct SimStandbyNames {
    pub text: String,
    pub wait: RequiredAcks<String>,
}

impl SimStandbyNames {
    pub fn new(text: String) -> Self {
        Self { wait: standby_names::read(&text), text }
    }
}

impl Default for SimStandbyNames {
    fn default() -> Self {
        Self::new(String::new())
    }
}
