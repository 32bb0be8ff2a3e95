//! On the leader, notices that the server of a member without a daemon takes writes. No fencer stops such a server.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_dcs::url::rest_address;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use crate::background::Background;

const INTERVAL: Duration = Duration::from_secs(5);
const WAY_OUT: &str = "stop that Postgres, or start matriarch on its host";

impl Background {
    pub(super) async fn watch_missing_members(&self) {
        let mut addresses = BTreeMap::new();
        loop {
            let (input, status, view) = (self.input(), self.status(), self.view());
            let listed: BTreeMap<_, _> = (view.members.iter())
                .filter_map(|(name, member)| Some((name.to_string(), member.postgres_address()?)))
                .collect();
            addresses.extend(listed.clone());
            let mut cause = None;
            let leads = status.lease.is_some() && view.leader_member().is_some();
            for (name, url) in input.missing.iter().filter(|_| leads) {
                // After a restart of this daemon, only the REST address is known.
                let usual = || Some((rest_address(url)?.0, input.settings.server.address.port));
                let address = addresses.get(name).cloned().or_else(usual);
                let Some((host, port)) =
                    address.filter(|address| listed.values().all(|other| other != address))
                else {
                    continue;
                };
                if let Ok(server) =
                    PostgresSession::open(&input.settings.remote(&host, port), SessionTimeouts::default())
                        .await
                    && Some(server.system_id()) == status.postgres.system_id
                    && matches!(server.is_in_recovery().await, Ok(false))
                {
                    cause = Some(format!(
                        "Postgres on {name} takes writes without a daemon, and those writes will be lost"
                    ));
                }
            }
            self.problems.note(Kind::StrayPrimary, cause, WAY_OUT);
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
