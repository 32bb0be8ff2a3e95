//! The certificate authority and the shared passwords of a cluster (docs/src/design.md#secrets). The main loop
//! uses these parts in `node/keyring.rs`.

pub mod authority;
mod domains;
pub mod exchange;
pub mod files;
pub mod member_keys;
pub mod old_sessions;
pub mod partner;
pub mod steps;
