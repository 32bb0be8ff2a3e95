//! Features that depend on the major version of Postgres. The parameters of a server are not listed
//! here, because the installed server is asked for them.

/// A feature of Postgres from a certain major version on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionFeature {
    /// `wal_keep_size` replaces `wal_keep_segments`.
    WalKeepSize,
    /// A standby changes its upstream after a reload.
    SourceByReload,
    /// `pg_rewind --restore-target-wal`.
    RewindRestores,
    /// A standby changes its `restore_command` after a reload.
    RestoreByReload,
    /// Replay pauses if the primary has larger settings. In older versions the standby stops.
    ReplayPauses,
    /// `recovery_init_sync_method`.
    SyncsAtOnce,
    /// `pg_basebackup --compress=server-…`.
    CompressesOnServer,
    /// `pg_rewind --config-file`.
    RewindFindsConfig,
    /// `pg_stat_database.sessions`.
    CountsSessions,
    /// Slots can be synchronised to standbys, and the server shows which ones.
    SyncsSlots,
    /// Logical slots work with `wal_level = replica` (`effective_wal_level`).
    DecodesOnDemand,
}

impl VersionFeature {
    /// The first major version with this feature.
    const fn since(self) -> u32 {
        match self {
            Self::WalKeepSize | Self::SourceByReload | Self::RewindRestores => 13,
            Self::RestoreByReload | Self::ReplayPauses | Self::SyncsAtOnce | Self::CountsSessions => 14,
            Self::CompressesOnServer | Self::RewindFindsConfig => 15,
            Self::SyncsSlots => 17,
            Self::DecodesOnDemand => 19,
        }
    }

    /// Returns true if a server of this major version can have logical slots with this `wal_level`.
    #[must_use]
    pub fn has_logical_slots(major: u32, wal_level: &str) -> bool {
        wal_level.eq_ignore_ascii_case("logical")
            || (wal_level.eq_ignore_ascii_case("replica") && Self::DecodesOnDemand.of_major(major))
    }

    /// Returns true if a major version (for example 15) has this feature.
    #[must_use]
    pub const fn of_major(self, major: u32) -> bool {
        major >= self.since()
    }

    /// Returns true if a version number (`server_version_num`, for example 150018) has this
    /// feature.
    #[must_use]
    pub const fn of(self, version: u32) -> bool {
        self.of_major(version / 10_000)
    }
}

#[cfg(test)]
mod tests {
    use super::VersionFeature;

    #[test]
    fn both_forms_of_a_version_say_the_same() {
        assert!(VersionFeature::SyncsSlots.of(170_000) && VersionFeature::SyncsSlots.of_major(17));
        assert!(!VersionFeature::SyncsSlots.of(160_099) && !VersionFeature::SyncsSlots.of_major(16));
    }
}
