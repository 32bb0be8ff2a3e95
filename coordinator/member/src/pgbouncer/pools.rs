//! The pools that the members run, and the login to their consoles.

use std::collections::BTreeMap;

use matriarch_config::{Address, PgBouncerConfig, PgBouncerVersion, PoolConfig, Secret, TlsMode};
use matriarch_dcs::ClusterView;
use matriarch_dcs::url::rest_address;
use ring::hmac;

use crate::settings::Settings;
use crate::shared::Snapshot;

/// The user with which the members log in to the consoles.
pub const CONSOLE_USER: &str = "matriarch_pool";

/// What the main loop and the pool tell each other.
#[derive(Debug, Default)]
pub struct PoolState {
    /// The address of the pool, if it runs.
    pub address: Option<Address>,
    /// The version of its PgBouncer, also while that does not run.
    pub version: Option<PgBouncerVersion>,
}

/// Returns the password of the consoles, and the other one during a change of the passwords. It is derived from that of
/// the superuser, so all members know it, and a witness does not.
pub fn console_passwords(settings: &Settings) -> Option<(Secret, Option<Secret>)> {
    let roles = &settings.node.postgresql.roles;
    let role = [&roles.superuser, &roles.replication].into_iter().find(|role| role.password.is_some())?;
    let derive = |password: &Secret| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, password.reveal().as_bytes());
        let tag = hmac::sign(&key, format!("{CONSOLE_USER} {}", settings.node.scope).as_bytes());
        Secret::new(tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
    };
    Some((derive(role.password.as_ref()?), role.other_password.as_ref().map(derive)))
}

/// Returns how to control the pools of all members. A member without a record may have only lost its daemon.
pub fn control(input: &Snapshot, view: &ClusterView) -> Option<PgBouncerConfig> {
    let mut consoles: Vec<Address> = view.members.values().filter_map(|member| member.pool.clone()).collect();
    let own = input.settings.postgres.pool.as_ref();
    if let Some(own) = own {
        let hosts = input.missing.iter().filter_map(|(_, url)| rest_address(url));
        consoles.extend(hosts.map(|(host, _)| Address { host, port: own.port }));
    }
    consoles.sort();
    consoles.dedup();
    consoles.first()?;
    let (password, other_password) = console_passwords(&input.settings)?;
    let mut tls = BTreeMap::from([("require_auth".to_owned(), "scram-sha-256".to_owned())]);
    if input.settings.tls() == TlsMode::Required {
        tls.insert("sslmode".to_owned(), "verify-ca".to_owned());
        tls.insert("sslrootcert".to_owned(), input.settings.node.keyring.root_file().display().to_string());
    }
    let (username, password) = (CONSOLE_USER.to_owned(), Some(password));
    let times = own.map_or_else(PoolConfig::default_control, |own| own.control.clone());
    Some(PgBouncerConfig { consoles, username, password, other_password, tls, ..times })
}
