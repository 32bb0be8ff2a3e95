//! Creates the cluster at the start of a script: empty, or as if it had run for some time.

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::ControlState;
use matriarch_dcs::{Epoch, Initialize, Leader, Lsn, SystemId};

use super::World;
use super::node::SimNode;
use super::script::position;
use super::script_commands::CommandResult;
use super::server::{SimDataDir, SimServer, Wal, WalBranch};

/// System identifier of the cluster in scripts.
const CLUSTER: SystemId = SystemId(7000);

impl World {
    /// Handles `cluster NODE=primary@TL/LSN NODE=replica@TL/LSN NODE=empty NODE=stopped@…`. The
    /// transcript begins when the cluster runs.
    pub(super) fn cluster(&mut self, parts: &[&str]) -> CommandResult {
        self.transcript.quiet = true;
        let mut leader = None;
        for part in parts {
            let Some((name, how)) = part.split_once('=') else { return Err(format!("{part}: NODE=…")) };
            if matches!(name, "ttl" | "maximum_lag_on_failover" | "standby") {
                self.setting(part)?;
                continue;
            }
            let (role, server) = self.server(how)?;
            let mut node = SimNode::new(name, server);
            node.outside = role == "outside";
            let name = node.name.clone();
            let alone = matches!(role.as_str(), "absent" | "outside");
            self.nodes.insert(node);
            if !alone {
                self.start_node(&name);
            }
            if role == "primary" {
                leader = Some(name);
            }
        }
        if let Some(leader) = leader {
            self.fill_store(&leader);
            self.run(Duration::from_secs(25));
        }
        self.begin_transcript();
        Ok(())
    }

    fn server(&mut self, how: &str) -> Result<(String, SimServer), String> {
        let (role, at) = how.split_once('@').unwrap_or((how, ""));
        let mut server = SimServer::default();
        if at.is_empty() {
            return Ok((role.to_owned(), server));
        }
        let (timeline, end) = at.split_once('/').ok_or("TIMELINE/POSITION")?;
        let last: u32 = timeline.parse().map_err(|_| "no timeline".to_owned())?;
        let end = position(end)?;
        let branch = |timeline: u32| WalBranch {
            timeline,
            mint: u64::from(timeline),
            from: u64::from(timeline - 1) * 0x10,
        };
        self.mints = self.mints.max(100);
        let id = if role == "foreign" { SystemId(1) } else { CLUSTER };
        let state = if role == "crashed" { ControlState::InProduction } else { ControlState::ShutDown };
        let wal = Wal { end, branches: Arc::new((1..=last).map(branch).collect()) };
        let signal = !matches!(role, "primary" | "outside" | "crashed" | "stopped" | "absent");
        server.dir = Some(SimDataDir { signal, ..SimDataDir::new(id, wal, state) });
        match role {
            // `outside` is a server of another cluster, which a standby cluster may replicate from.
            "primary" | "outside" => server.start(true, None),
            "replica" => server.start(false, None),
            "frozen" => {
                server.start(false, None);
                server.standby.frozen = true;
            }
            "crashed" | "stopped" | "absent" | "standby" | "foreign" => {}
            _ => {
                return Err(format!(
                    "{role}: primary, replica, standby, outside, foreign, stopped, crashed, absent or empty"
                ));
            }
        }
        Ok((role.to_owned(), server))
    }

    /// Fills the store as if this node had been the leader for some time.
    fn fill_store(&mut self, leader: &NodeName) {
        self.store.records.initialize = Initialize::Done(CLUSTER);
        self.store.identities.push(CLUSTER);
        let wal = self.nodes[leader].server.dir.as_ref().map(|dir| dir.wal.clone());
        let switches = wal.as_ref().map(Wal::switches).unwrap_or_default();
        self.store.records.status.optime = wal.map(|wal| Lsn(wal.end));
        let row = |(timeline, lsn)| matriarch_dcs::HistoryRow {
            timeline,
            lsn,
            reason: String::new(),
            timestamp: None,
            leader: None,
        };
        self.store.records.history = (!switches.is_empty()).then(|| switches.into_iter().map(row).collect());
        let revision = self.store.commit();
        self.store.records.config = Some(revision);
        let timeline = self.nodes[leader].timeline().unwrap_or_default();
        let (name, revision) = (leader.clone(), self.store.commit());
        self.store.records.epoch = Some(Epoch(revision.0));
        self.store.records.claimed = (revision, timeline);
        self.store.records.leader = Some(Leader { name, epoch: Epoch(revision.0), revision, lease: 0 });
    }
}
