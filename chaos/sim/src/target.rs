//! Targets in scripts without a fixed name, such as `@leader`, `@primary`, `@voter` (the node with the
//! last promise) or `@rewind` (a node that runs this job). A script can also wait until a job begins.

use std::time::Duration;

use matriarch_config::NodeName;

use super::World;
use super::jobs::script_name;
use super::script::duration;
use super::script_commands::CommandResult;

/// Interval between checks while a script waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl World {
    /// Replaces each target in a line with the name of the node.
    pub(super) fn resolve_targets(&self, words: &[&str]) -> Result<Vec<String>, String> {
        let named = |word: &&str| match word.strip_prefix('@') {
            Some(aim) => {
                self.resolve_target(aim).map(|name| name.to_string()).ok_or(format!("there is no {word}"))
            }
            None => Ok((*word).to_owned()),
        };
        words.iter().map(named).collect()
    }

    fn resolve_target(&self, aim: &str) -> Option<NodeName> {
        if aim == "leader" {
            return self.store.records.leader.as_ref().map(|leader| leader.name.clone());
        }
        if aim == "primary" {
            return self.nodes.values().find(|node| node.server.writable()).map(|node| node.name.clone());
        }
        if aim == "voter" {
            let promises = self.nodes.values().filter_map(|node| {
                let promise = node.saved.voter.as_ref()?.valid_promise(self.clock(&node.name))?;
                Some((node.clock.reaches(promise.until), node.name.clone()))
            });
            return promises.max().map(|(_, name)| name);
        }
        let works = |node: &&super::node::SimNode| {
            let job = node.daemon.as_ref().and_then(|daemon| daemon.job.as_ref());
            job.is_some_and(|(job, _)| script_name(&job.task) == aim)
        };
        self.nodes.values().find(works).map(|node| node.name.clone())
    }

    /// Handles `await JOB SPAN`: waits until a node runs this job, for at most this time.
    pub(super) fn await_job(&mut self, job: &str, span: &str) -> CommandResult {
        let end = self.now + duration(span)?;
        while self.resolve_target(job).is_none() && self.now < end {
            self.run(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Handles `flap NODE SPAN TIMES`: disconnects a node and connects it again, several times.
    pub(super) fn flap(&mut self, name: &str, span: &str, times: &str) -> CommandResult {
        let span = duration(span)?;
        let times: u32 = times.parse().map_err(|_| "how often?".to_owned())?;
        for _ in 0..times {
            self.verb(&["partition", name])?;
            self.run(span);
            self.verb(&["heal"])?;
            self.run(span);
        }
        Ok(())
    }
}
