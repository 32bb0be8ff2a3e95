//! Configures the lease firewall, which the fencer sets up, and reports if it cannot be used.

use std::net::IpAddr;
use std::time::Duration;

use matriarch_config::LeaseFirewall;
use matriarch_dcs::Moment;
use matriarch_fencing::protocol::{FencerCommand, FencerReport, FirewallPort, FirewallState};
use matriarch_member::settings::Settings;

use crate::lease::fencer::{CONFIRM_TIMEOUT, FencerClient, FencerClientState, Unguarded};

/// How often a required firewall that failed is tested again.
const RETEST_INTERVAL: Duration = Duration::from_secs(10);

/// The message if the kernel refuses the rules of a required firewall.
pub const REFUSED: &str = "matriarch.lease_firewall is required, but the kernel rejects its rules";
/// The message if the kernel refuses the rules of a firewall that is not required.
pub const UNPROTECTED: &str = "if the daemon and the fencer are frozen, clients can write here after the end \
     of the lease, because the kernel rejects the rules of the lease firewall";

/// The configured firewall.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedFirewall {
    /// The port to close.
    pub filter: FirewallPort,
    /// True if Postgres must not accept writes without the firewall.
    pub required: bool,
}

/// Returns the firewall for the server in `settings`.
pub fn wanted(settings: &Settings) -> WantedFirewall {
    let (node, (listen, port)) = (&settings.node, settings.server.listens());
    let mode = node.matriarch.lease_firewall;
    let filter = FirewallPort {
        wanted: mode != LeaseFirewall::Off,
        table: table(&node.scope, node.name.as_str()),
        port,
        addresses: addresses(&listen),
        refuses_new: false,
    };
    WantedFirewall { filter, required: mode == LeaseFirewall::Required }
}

/// The name of the table of this member. Other characters than those that `nft` reads in a name
/// become their codes.
fn table(scope: &str, name: &str) -> String {
    let mut table = "matriarch".to_owned();
    for part in [scope, name] {
        table.push('/');
        for byte in part.bytes() {
            match byte {
                b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' => table.push(char::from(byte)),
                _ => table.push_str(&format!("_{byte:02x}")),
            }
        }
    }
    // The kernel allows 255 bytes, and the fencer adds a few for a test.
    table.truncate(240);
    table
}

/// The addresses to protect. Empty for all addresses of the host, also if one is a host name.
fn addresses(listen: &[String]) -> Vec<IpAddr> {
    let parsed = listen.iter().map(|address| match address.as_str() {
        "localhost" => Some(vec![IpAddr::from([127, 0, 0, 1]), IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1u16])]),
        address => {
            address.parse().ok().filter(|address: &IpAddr| !address.is_unspecified()).map(|one| vec![one])
        }
    });
    parsed.collect::<Option<Vec<_>>>().unwrap_or_default().concat()
}

impl FencerClient {
    /// Sets the port that the fencer protects while it is armed.
    pub fn set_firewall(&self, mut wanted: WantedFirewall) {
        let mut state = self.state();
        wanted.filter.refuses_new = state.firewall.as_ref().is_some_and(|before| before.filter.refuses_new);
        let failed = matches!(self.firewall(), FirewallState::Failed(_));
        let retest = wanted.required && failed && Moment::now().since(state.tested) >= RETEST_INTERVAL;
        if retest || state.firewall.as_ref() != Some(&wanted) {
            state.firewall = Some(wanted);
            state.send_firewall();
        }
    }

    /// Lets the firewall refuse new connections from other hosts, or accept them again.
    pub fn refuse_new_connections(&self, refuses: bool) {
        let mut state = self.state();
        let Some(wanted) = &mut state.firewall else { return };
        if std::mem::replace(&mut wanted.filter.refuses_new, refuses) != refuses {
            state.send_firewall();
        }
    }

    /// Waits until a required firewall was tested, at most for `time_limit`.
    pub async fn test_firewall(&self, time_limit: Duration) {
        if self.state().firewall.as_ref().is_some_and(|wanted| wanted.required) {
            let mut reports = self.reports.subscribe();
            let tested = |report: &Option<FencerReport>| {
                report.is_some_and(|report| report.firewall != FirewallState::Off)
            };
            let _ = tokio::time::timeout(time_limit, reports.wait_for(tested)).await;
        }
    }

    /// Returns why this node may not lead, if a required firewall cannot be used.
    pub fn without_firewall(&self) -> Option<String> {
        let required = self.state().firewall.as_ref().is_some_and(|wanted| wanted.required);
        match self.firewall() {
            FirewallState::Failed(error) if required => Some(format!("{REFUSED}: {}", reason(error))),
            _ => None,
        }
    }

    /// Waits until a required firewall is active.
    pub(super) async fn confirm_firewall(&self) -> Result<(), Unguarded> {
        if !self.state().firewall.as_ref().is_some_and(|wanted| wanted.required) {
            return Ok(());
        }
        let mut reports = self.reports.subscribe();
        let is_active = |state| state == FirewallState::Active;
        let active = reports.wait_for(|report| report.is_some_and(|report| is_active(report.firewall)));
        // If it is still not active after this time, the state is checked below.
        let _ = tokio::time::timeout(CONFIRM_TIMEOUT, active).await;
        if is_active(self.firewall()) {
            return Ok(());
        }
        let why = "matriarch.lease_firewall is required, and matriarch-fencer has not set up its rules; kill it: another one is started";
        Err(Unguarded::NoWatchdog(self.without_firewall().unwrap_or_else(|| why.to_owned())))
    }

    /// Logs a change of the firewall's state.
    pub(super) fn note_firewall(&self, before: FirewallState, now: FirewallState) {
        let Some(wanted) = self.state().firewall.clone().filter(|wanted| wanted.filter.wanted) else {
            return;
        };
        let port = wanted.filter.port;
        match now {
            _ if before == now => {}
            FirewallState::Active => {
                tracing::info!(
                    "the kernel closes port {port} at the end of the lease (matriarch.lease_firewall)"
                );
            }
            FirewallState::Failed(error) if wanted.required => {
                tracing::error!("this node cannot lead: {REFUSED}: {}", reason(error));
            }
            FirewallState::Failed(error) => tracing::info!("{UNPROTECTED}: {}", reason(error)),
            FirewallState::Off | FirewallState::Usable => {}
        }
    }

    /// Returns the last state that the fencer has reported.
    pub fn firewall(&self) -> FirewallState {
        self.reports.borrow().map(|report| report.firewall).unwrap_or_default()
    }
}

impl FencerClientState {
    pub(super) fn send_firewall(&mut self) {
        if let Some(wanted) = &self.firewall {
            self.send(&FencerCommand::Firewall(wanted.filter.clone()), false);
            self.tested = Moment::now();
        }
    }
}

/// Returns why the kernel refused the rules, and what to do.
pub fn reason(error: i32) -> String {
    let why = std::io::Error::from_raw_os_error(error);
    if matriarch_config::is_pod() {
        return format!("{why}; that is expected in a pod, so keep synchronous_mode on");
    }
    let advice = match error {
        libc::EPERM => "give the service CAP_NET_ADMIN (AmbientCapabilities=CAP_NET_ADMIN)",
        _ => "load the kernel's packet filter (modprobe nf_tables nft_reject_inet)",
    };
    format!("{why}; {advice}, or set matriarch.lease_firewall to off")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_has_a_table_of_its_own() {
        assert_eq!(table("my-cluster", "n1"), "matriarch/my-cluster/n1");
        assert_eq!(table("a/b", "n_1"), "matriarch/a_2fb/n_5f1");
        assert_eq!(table(&"x".repeat(300), "n1").len(), 240);
    }

    #[test]
    fn only_the_addresses_of_the_server_are_protected() {
        let of = |listen: &[&str]| addresses(&listen.iter().map(|one| (*one).to_owned()).collect::<Vec<_>>());
        assert_eq!(of(&["10.0.0.1", "localhost"]).len(), 3);
        for all in [&["*"][..], &["10.0.0.1", "0.0.0.0"], &["::"], &["db1.example"]] {
            assert_eq!(of(all), Vec::<IpAddr>::new(), "{all:?}");
        }
    }

    #[test]
    fn a_server_that_still_listens_on_its_old_address_is_protected() {
        let dir = tempfile::tempdir().unwrap();
        let (data, file) = (dir.path().display(), dir.path().join("n1.yml"));
        let text = format!(
            "scope: demo\nname: n1\nrestapi: {{listen: '10.0.0.2:8008', connect_address: '10.0.0.2:8008'}}\n\
             etcd3: {{host: '10.0.0.9:2379'}}\npostgresql: {{listen: '10.0.0.2:5432', connect_address: '10.0.0.2:5432', \
             data_dir: '{data}', authentication: {{superuser: {{username: a}}, replication: {{username: b}}}}}}\n"
        );
        std::fs::write(&file, text).unwrap();
        for (running, count) in [("10.0.0.2", 1), ("10.0.0.1", 2), ("*", 0)] {
            let lines = format!("1\n{data}\n1\n5432\n/tmp\n{running}\n1 1\nready\n");
            std::fs::write(dir.path().join("postmaster.pid"), lines).unwrap();
            let node = matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node;
            let settings = Settings::new(node.into(), matriarch_config::ClusterConfig::default().into(), 0);
            assert_eq!(wanted(&settings).filter.addresses.len(), count, "{running}");
        }
    }
}
