//! How long an application's driver waits for a server that accepts no data, and the options that tell it so.
//!
//! TCP cannot tell a silent host from a server that has stopped reading, such as a `COPY` that waits for a lock:
//! `tcp_user_timeout` ends both. Keepalives end only a connection to a silent host, but only while no data is on its
//! way.

use std::str::FromStr;
use std::time::Duration;

/// The limit unless the user chooses another one.
const DEFAULT: Duration = Duration::from_secs(15);
/// The longest limit, in seconds. There is one keepalive in each, and Linux counts at most 127.
const MAX_SECONDS: u64 = 120;

/// Where a connection string leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// To Postgres. The driver must find the primary.
    Direct,
    /// To the members' pools. Each of them leads to the primary.
    Pool,
}

/// When a driver gives up a server that accepts no data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientTimeout {
    /// After this time.
    After(Duration),
    /// Not while the server's host answers.
    Never,
}

impl FromStr for ClientTimeout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_suffix('s').unwrap_or(text).parse() {
            Ok(seconds @ 1..=MAX_SECONDS) => Ok(Self::After(Duration::from_secs(seconds))),
            _ if text == "none" => Ok(Self::Never),
            _ => Err(format!("write a time from 1s to {MAX_SECONDS}s, or none")),
        }
    }
}

impl ClientTimeout {
    /// Returns the default. A pool needs no limit, because its daemon ends the connections to a former primary.
    pub fn default_for(route: Route) -> Self {
        match route {
            Route::Direct => Self::After(DEFAULT),
            Route::Pool => Self::Never,
        }
    }

    /// Returns the limit, if there is one.
    pub fn limit(self) -> Option<Duration> {
        match self {
            Self::After(limit) => Some(limit),
            Self::Never => None,
        }
    }

    /// Returns the options of libpq, without those for TLS.
    pub fn libpq_options(self, route: Route) -> Vec<(&'static str, String)> {
        // With `read-write`, a role whose transactions are read-only by default could not log in.
        let primary = (route == Route::Direct).then(|| ("target_session_attrs", "primary".to_owned()));
        let mut options = Vec::from_iter(primary);
        options.push(("connect_timeout", "2".to_owned()));
        options.extend(self.limit().map(|limit| ("tcp_user_timeout", limit.as_millis().to_string())));
        options.extend(["keepalives_idle", "keepalives_interval"].map(|name| (name, "1".to_owned())));
        options.push(("keepalives_count", self.limit().unwrap_or(DEFAULT).as_secs().to_string()));
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_whole_seconds_or_none() {
        let two = Ok(ClientTimeout::After(Duration::from_secs(2)));
        assert_eq!(["2", "2s", "none"].map(str::parse), [two.clone(), two, Ok(ClientTimeout::Never)]);
        for bad in ["", "0", "-1", "121", "1.5", "500ms", "nones"] {
            assert_eq!(bad.parse::<ClientTimeout>().unwrap_err(), "write a time from 1s to 120s, or none");
        }
    }
}
