//! Settings that depend on the role of a server: `postgresql.parameters_<role>` overrides
//! parameters, `pg_hba_<role>` and `pg_ident_<role>` replace those files (as in Patroni).

use std::collections::BTreeMap;

use crate::managed_parameters;
use crate::problem::{Problem, ValueOrigin};
use crate::read;
use crate::tree::YamlNode;

/// The role of a server for its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingsRole {
    /// It takes writes, or soon will.
    Primary,
    /// It replicates from a member of its cluster, or has no upstream.
    Replica,
    /// It leads a standby cluster.
    StandbyLeader,
}

impl SettingsRole {
    pub(crate) const ALL: [Self; 3] = [Self::Primary, Self::Replica, Self::StandbyLeader];

    fn key(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::StandbyLeader => "standby_leader",
        }
    }
}

/// The settings of one role.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RoleSettings {
    /// Parameters that override those of all roles. Names are in lower case.
    pub parameters: BTreeMap<String, String>,
    /// The content of pg_hba.conf for this role.
    pub pg_hba: Option<Vec<String>>,
    /// The content of pg_ident.conf for this role.
    pub pg_ident: Option<Vec<String>>,
}

/// The settings of all roles.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SettingsByRole([RoleSettings; 3]);

impl SettingsByRole {
    /// Reads the settings of all roles. `document` is the cluster's, `local` the section
    /// `postgresql` of the node's file, which takes precedence.
    pub(crate) fn read(document: &YamlNode, local: &YamlNode, warnings: &mut Vec<Problem>) -> Self {
        Self(SettingsRole::ALL.map(|role| {
            let mut parameters = BTreeMap::new();
            let key = format!("parameters_{}", role.key());
            for (section, key) in [(document, format!("postgresql.{key}")), (local, key.clone())] {
                for (name, value) in read::texts(section, &key) {
                    let name = name.to_ascii_lowercase();
                    match refusal(&name) {
                        Some(why) => warnings.push(Problem::warning(
                            &ValueOrigin::Missing,
                            &format!("postgresql.parameters_{}.{name}", role.key()),
                            why,
                            "write it under postgresql.parameters, for all members",
                        )),
                        None => drop(parameters.insert(name, value)),
                    }
                }
            }
            let lines = |file: &str| {
                read::lines(local, &format!("{file}_{}", role.key()))
                    .or_else(|| read::lines(document, &format!("postgresql.{file}_{}", role.key())))
            };
            RoleSettings { parameters, pg_hba: lines("pg_hba"), pg_ident: lines("pg_ident") }
        }))
    }

    /// The settings of one role.
    #[must_use]
    pub fn of(&self, role: SettingsRole) -> &RoleSettings {
        let [primary, replica, standby_leader] = &self.0;
        match role {
            SettingsRole::Primary => primary,
            SettingsRole::Replica => replica,
            SettingsRole::StandbyLeader => standby_leader,
        }
    }

    /// The access rules of all roles.
    pub(crate) fn rules_mut(&mut self) -> impl Iterator<Item = &mut Option<Vec<String>>> {
        self.0.iter_mut().map(|overlay| &mut overlay.pg_hba)
    }

    /// The parameters of all roles.
    pub fn parameters_mut(&mut self) -> impl Iterator<Item = &mut BTreeMap<String, String>> {
        self.0.iter_mut().map(|overlay| &mut overlay.parameters)
    }
}

/// Why a parameter cannot depend on the role.
fn refusal(name: &str) -> Option<&'static str> {
    if managed_parameters::is_managed(name) {
        return Some("is ignored, because all members must agree on it in every role");
    }
    if name == "restart_after_crash" {
        return Some("is kept off, because matriarch restarts Postgres itself after a crash");
    }
    let is_recovery =
        managed_parameters::UPSTREAM.contains(&name) || managed_parameters::RECOVERY.contains(&name);
    is_recovery.then_some("is ignored, because it belongs to recovery")
}
