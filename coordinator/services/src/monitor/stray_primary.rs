//! On the leader, notices that the server of a member without a daemon takes writes. No fencer stops such a server.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_api::problem::{Kind, Topic};
use matriarch_dcs::url::rest_address;
use matriarch_member::service::ServiceName;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use crate::background::Background;
use crate::runner::{Outcome, Service};

const INTERVAL: Duration = Duration::from_secs(5);
const WAY_OUT: &str = "stop that Postgres, or start matriarch on its host";

#[derive(Default)]
pub struct StrayPrimaries {
    /// The servers of all members that this daemon has seen.
    addresses: BTreeMap<String, (String, u16)>,
}

impl Service for StrayPrimaries {
    const NAME: ServiceName = ServiceName::StrayPrimaries;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let input = background.snapshot.borrow().clone();
        let (status, view) = (background.status(), background.view());
        let listed: BTreeMap<_, _> = (view.members.iter())
            .filter_map(|(name, member)| Some((name.to_string(), member.postgres_address()?)))
            .collect();
        self.addresses.extend(listed.clone());
        let leads = status.lease.is_some() && view.leader_member().is_some();
        for (name, url) in input.missing.iter().filter(|_| leads) {
            // After a restart of this daemon, only the REST address is known.
            let usual = || Some((rest_address(url)?.0, input.settings.server.address.port));
            let address = self.addresses.get(name).cloned().or_else(usual);
            let Some((host, port)) = address.filter(|address| listed.values().all(|other| other != address))
            else {
                continue;
            };
            if let Ok(server) =
                PostgresSession::open(&input.settings.remote(&host, port), SessionTimeouts::default()).await
                && Some(server.system_id()) == status.postgres.system_id
                && matches!(server.is_in_recovery().await, Ok(false))
            {
                let cause = format!(
                    "Postgres on {name} takes writes without a daemon, and those writes will be lost"
                );
                return Err(Topic::from(Kind::StrayPrimary).because(cause, WAY_OUT));
            }
        }
        Ok(INTERVAL)
    }
}
