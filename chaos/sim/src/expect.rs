//! Checks the expectations of a script.

use matriarch_core::ProcessState;

use super::World;
use super::script_commands::{CommandResult, known};

impl World {
    /// True if the leader has every acknowledged write.
    fn keeps_everything(&self) -> bool {
        let leader = self.store.records.leader.as_ref().and_then(|leader| self.nodes.get(&leader.name));
        let wal = leader.and_then(|node| Some(&node.server.dir.as_ref()?.wal));
        wal.is_some_and(|wal| self.checks.commits.acknowledged.iter().all(|written| written.is_part_of(wal)))
    }

    /// Checks one expectation, such as `expect leader n2`, `expect streaming n1` or `expect nothing
    /// lost`.
    pub(super) fn expect(&mut self, what: &[&str]) -> CommandResult {
        let leader = self.store.records.leader.as_ref().map(|leader| leader.name.to_string());
        let met = match what {
            ["leader", name] => {
                leader.as_deref() == Some(*name) && {
                    let name = known(self, name)?;
                    self.nodes[&name].server.writable()
                }
            }
            ["answering", name] => self.answers_at_once(&known(self, name)?),
            ["not", "answering", name] => !self.answers_at_once(&known(self, name)?),
            ["no", "leader"] => leader.is_none(),
            ["sync", wanted @ ..] => self.synchronous_are(wanted),
            ["waiting", name] => !self.nodes[&known(self, name)?].server.commits.waiting.is_empty(),
            ["committed", name] => self.nodes[&known(self, name)?].server.commits.waiting.is_empty(),
            ["nothing", "lost"] => self.keeps_everything(),
            ["something", "lost"] => !self.keeps_everything(),
            ["restored"] => self.leads_with_restored_data(),
            ["timeline", name, number] => {
                let dir = &self.nodes[&known(self, name)?].server.dir;
                dir.as_ref().is_some_and(|dir| dir.wal.last().timeline.to_string() == *number)
            }
            [state, name] => {
                let node = &self.nodes[&known(self, name)?];
                match *state {
                    "streaming" => node.server.standby.streaming,
                    "primary" => node.server.writable(),
                    "open" => node.server.writable() && !node.server.commits.closed,
                    "closed" => node.server.writable() && node.server.commits.closed,
                    "stopped" => node.server.process == ProcessState::Gone,
                    "standby" => node.server.process == ProcessState::Postmaster && !node.server.primary,
                    "exited" => node.exited.is_some(),
                    "data" => node.server.dir.is_some(),
                    "intact" => node.server.dir.is_some() && !node.is_unfinished(),
                    "overwriting" => node.is_unfinished(),
                    _ => return Err("unknown expectation".into()),
                }
            }
            _ => return Err("unknown expectation".into()),
        };
        met.then_some(())
            .ok_or_else(|| format!("it is not so; leader: {leader:?}, {:?}", self.why_unhealthy()))
    }
}
