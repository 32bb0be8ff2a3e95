//! Answers "if this site is lost, what happens?", for `matriarch check`, `doctor` and the status page.

use std::collections::BTreeSet;
use std::fmt;

use matriarch_config::{ClusterConfig, CrossSite, SynchronousMode};
use matriarch_dcs::{ClusterView, Member, StoreMember, SyncState};
use schemars::JsonSchema;
use serde::Serialize;

/// What the loss of one site means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SiteLoss {
    /// The site.
    pub site: String,
    /// Its members and witnesses.
    pub hosts: Vec<String>,
    /// True if the cluster goes on without a person.
    pub is_automatic: bool,
    /// What happens, as a sentence.
    pub outcome: String,
    /// The confirmed commits that can be lost, for people.
    pub loss: String,
}

/// The answers for all sites. Both lists are empty for a cluster without sites.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SiteReport {
    /// One row for each site.
    pub losses: Vec<SiteLoss>,
    /// What is wrong with the sites, and what it means for a disaster.
    pub warnings: Vec<String>,
}

/// A member or a witness.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SiteHost {
    /// Its name, or the address of a witness.
    pub name: String,
    /// Its site.
    pub site: Option<String>,
    /// True if it works now.
    pub is_up: bool,
    /// True if its tags let it lead.
    pub may_lead: bool,
    /// True if its tags let it confirm commits.
    pub may_confirm: bool,
}

/// Where the parts of a cluster are.
#[derive(Debug, Clone, Default)]
pub struct SiteLayout {
    /// The members with Postgres.
    pub members: Vec<SiteHost>,
    /// The voters of the embedded store. Empty with etcd.
    pub voters: Vec<SiteHost>,
    /// The name of the leader. Without it, each site is judged as if it had the leader.
    pub leader: Option<String>,
    /// The sync record of that leader.
    pub sync: Option<SyncState>,
    /// The settings of the cluster.
    pub settings: ClusterConfig,
}

impl SiteHost {
    /// True if it certainly works after the loss of this site. A member without a site may be anywhere.
    fn survives(&self, lost: &str) -> bool {
        self.is_up && self.site.as_deref().is_some_and(|site| site != lost)
    }
}

impl SiteLayout {
    /// Reads the layout of a running cluster. `voters` are the members of the embedded store.
    #[must_use]
    pub fn of(view: &ClusterView, voters: &[StoreMember]) -> Self {
        let member = |(name, member): (_, &Member)| SiteHost {
            name: ToString::to_string(name),
            site: member.site.clone(),
            is_up: member.is_running(),
            may_lead: member.tags.may_lead()
                && view.handicap(member.unfit.as_ref()).is_none_or(|it| !it.defect.needs_operator()),
            may_confirm: member.tags.may_confirm(),
        };
        let voter = |voter: &StoreMember| SiteHost {
            name: if voter.name.is_empty() { &voter.address } else { &voter.name }.clone(),
            site: view.members.get(voter.name.as_str()).map_or(&voter.site, |member| &member.site).clone(),
            is_up: voter.reachable,
            ..SiteHost::default()
        };
        Self {
            members: view.members.iter().map(member).collect(),
            voters: voters.iter().filter(|voter| voter.votes).map(voter).collect(),
            leader: view.leader.as_ref().map(|leader| leader.name.to_string()),
            sync: view.sync.as_ref().map(|sync| sync.value.clone()),
            settings: view
                .config
                .as_ref()
                .map(|it| ClusterConfig::from_document(&it.value).0)
                .unwrap_or_default(),
        }
    }

    /// Returns the answers for all sites.
    #[must_use]
    pub fn report(&self) -> SiteReport {
        let sites: BTreeSet<&str> = self.hosts().filter_map(|host| host.site.as_deref()).collect();
        SiteReport {
            losses: sites.into_iter().map(|site| self.loss(site)).collect(),
            warnings: self.warnings(),
        }
    }

    /// The voters that are no members now.
    fn other_voters(&self) -> impl Iterator<Item = &SiteHost> {
        self.voters.iter().filter(|voter| self.members.iter().all(|member| member.name != voter.name))
    }

    fn hosts(&self) -> impl Iterator<Item = &SiteHost> {
        self.members.iter().chain(self.other_voters())
    }

    fn mode(&self) -> SynchronousMode {
        if self.settings.standby_cluster.is_some() {
            SynchronousMode::Off
        } else {
            self.settings.synchronous.mode
        }
    }

    /// True if the store keeps its majority. A witness without a site counts as a third place.
    fn store_survives(&self, lost: &str) -> bool {
        let is_elsewhere = |voter: &&SiteHost| voter.is_up && voter.site.as_deref() != Some(lost);
        self.voters.is_empty() || self.voters.iter().filter(is_elsewhere).count() * 2 > self.voters.len()
    }

    /// True if each commit of a leader in this site waits for a standby in another one, and enough of these are left to
    /// prove which has them all.
    fn has_commits_elsewhere(&self, lost: &str) -> bool {
        let settings = &self.settings.synchronous;
        let standbys = self.members.iter().filter(|member| member.is_up && member.may_confirm);
        let remote = standbys.clone().filter(|member| member.survives(lost)).count();
        let local = (standbys.count() - remote).saturating_sub(1);
        let by_settings = match (self.mode(), settings.cross_site) {
            (SynchronousMode::Off, _) | (_, CrossSite::LocalOnly) => false,
            (_, CrossSite::PreferRemote | CrossSite::RemoteOnly)
            | (SynchronousMode::On, CrossSite::Balanced) => true,
            (_, CrossSite::Balanced) => settings.node_count > local.min(1),
            (_, CrossSite::Any | CrossSite::PreferLocal) => settings.node_count > local,
        };
        let by_record = self.sync.as_ref().is_none_or(|record| {
            let left =
                self.members.iter().filter(|it| it.survives(lost) && record.standbys.contains(&it.name));
            u32::try_from(left.count()).is_ok_and(|left| left > record.quorum)
        });
        remote > 0 && by_settings && by_record
    }

    /// False if `synchronous_commit` confirms the commits of all sessions without a standby.
    fn commits_wait(&self) -> bool {
        let value = self.settings.in_force.pointer("/postgresql/parameters/synchronous_commit");
        let text = value.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_lowercase));
        !matches!(text.as_deref(), Some("local" | "off" | "false" | "no" | "0"))
    }

    fn loss(&self, lost: &str) -> SiteLoss {
        let is_there = |host: &&SiteHost| host.site.as_deref() == Some(lost);
        let leader = self.members.iter().find(|member| Some(&member.name) == self.leader.as_ref());
        let has_leader = match leader {
            Some(leader) => !leader.survives(lost),
            None => self.members.iter().any(|member| is_there(&member)),
        };
        let (outcome, loss) = if has_leader {
            self.without_leader(lost)
        } else {
            (self.with_leader(lost, leader), "nothing".to_owned())
        };
        let etcd = if self.voters.is_empty() { ", if etcd keeps its majority" } else { "" };
        SiteLoss {
            site: lost.to_owned(),
            hosts: self.hosts().filter(is_there).map(|host| host.name.clone()).collect(),
            is_automatic: outcome.is_ok(),
            outcome: outcome
                .map_or_else(|why| format!("needs a person: {why}"), |what| format!("{what}{etcd}")),
            loss,
        }
    }

    /// Returns what happens if the leader survives, or why that needs a person.
    fn with_leader(&self, lost: &str, leader: Option<&SiteHost>) -> Result<&'static str, &'static str> {
        let settings = &self.settings.synchronous;
        let can_confirm = |member: &SiteHost| {
            let is_remote = leader.is_none_or(|leader| leader.site != member.site);
            Some(member) != leader
                && member.survives(lost)
                && member.may_confirm
                && settings.cross_site.allows(is_remote)
        };
        if self.mode() != SynchronousMode::Off && settings.strict && !self.members.iter().any(can_confirm) {
            return Err("commits wait for a standby (synchronous_mode_strict)");
        }
        let able = self.members.iter().filter(|member| member.may_lead);
        let has_majority = able.clone().filter(|member| member.survives(lost)).count() * 2 > able.count();
        // Without the store, the leader cannot choose other standbys.
        let keeps_standbys = self.sync.as_ref().is_none_or(|record| {
            let gone = record
                .standbys
                .iter()
                .filter(|name| self.members.iter().all(|it| it.name != **name || !it.survives(lost)));
            u32::try_from(gone.count()).is_ok_and(|gone| gone <= record.quorum)
        });
        match self.store_survives(lost) {
            true => Ok("the leader continues"),
            false if self.settings.failsafe_mode && has_majority && keeps_standbys => {
                Ok("the leader continues without the store")
            }
            false => Err("the store has no majority, so writes stop"),
        }
    }

    /// Returns what happens if the leader is lost or why that needs a person, and the loss.
    fn without_leader(&self, lost: &str) -> (Result<&'static str, &'static str>, String) {
        if !self.members.iter().any(|member| member.survives(lost)) {
            return match self.settings.partner_cluster {
                Some(_) => (Err("promote the partner cluster"), "the lag of the partner cluster".to_owned()),
                None => (Err("restore a backup"), "everything since the last archived WAL".to_owned()),
            };
        }
        let is_copied = self.has_commits_elsewhere(lost);
        let outcome = if !self.store_survives(lost) {
            Err("the store has no majority")
        } else if !self.members.iter().any(|member| member.survives(lost) && member.may_lead) {
            Err("the other members have the tag nofailover")
        } else if self.settings.pause {
            Err("the cluster is paused")
        } else if self.mode() != SynchronousMode::Off && !is_copied {
            Err("run matriarchctl failover, because the last commits may be only there")
        } else {
            Ok("fails over by itself")
        };
        let loss = match outcome {
            _ if is_copied && self.commits_wait() => "nothing".to_owned(),
            _ if is_copied => "the last commits (synchronous_commit)".to_owned(),
            Ok(_) => {
                format!("up to {} kB of WAL and the last seconds", self.settings.failover.maximum_lag / 1024)
            }
            Err(_) => "the lag of the other sites".to_owned(),
        };
        (outcome, loss)
    }

    fn warnings(&self) -> Vec<String> {
        let sites: BTreeSet<&str> = self.members.iter().filter_map(|member| member.site.as_deref()).collect();
        let (policy, mut list) = (self.settings.synchronous.cross_site, Vec::new());
        if policy != CrossSite::Any && sites.len() < 2 {
            let place = sites.first().map_or("no member has a site".to_owned(), |site| {
                format!("all running members are in the site {site}")
            });
            list.push(format!(
                "synchronous_cross_site is set, but {place}: a disaster there destroys every copy of the data"
            ));
        } else if policy != CrossSite::Any && self.settings.synchronous.mode == SynchronousMode::Off {
            list.push("synchronous_cross_site has no effect while synchronous_mode is off: a disaster loses the last commits".into());
        }
        for SiteHost { name, .. } in
            self.members.iter().filter(|member| member.site.is_none() && !sites.is_empty())
        {
            list.push(format!(
                "{name} has no site: while it leads, commits may stay in one site and be lost with it"
            ));
        }
        for SiteHost { name, site, .. } in self.other_voters().filter(|voter| voter.is_up && sites.len() > 1)
        {
            list.extend(match site.as_deref() {
                None => Some(format!("the witness {name} has no site: if it shares one with members, the store is lost with them")),
                Some(site) => sites.contains(site).then(|| {
                    format!("the witness {name} is in the site {site}, which has data: both are lost together, so move it to a third site")
                }),
            });
        }
        if let Some(site) = &self.settings.failover.preferred_site {
            let document = &self.settings.in_force;
            if !sites.contains(site.as_str()) {
                list.push(format!("preferred_site is {site}, where no member runs: after a disaster the leader stays where it is"));
            } else if document.pointer("/maintenance/schedule").is_none() {
                list.push("preferred_site needs maintenance.schedule: after a disaster the leader stays where it is".into());
            }
        }
        list
    }
}

/// The table of the losses, without a line break at the end.
impl fmt::Display for SiteReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = ["if this site is lost", "hosts", "loses", "what happens"].map(str::to_owned);
        let row = |it: &SiteLoss| [it.site.clone(), it.hosts.join(", "), it.loss.clone(), it.outcome.clone()];
        let rows: Vec<[String; 4]> = [head].into_iter().chain(self.losses.iter().map(row)).collect();
        let [first, second, third] = [0, 1, 2].map(|column| {
            rows.iter()
                .filter_map(|row| row.get(column))
                .map(|cell| cell.chars().count())
                .max()
                .unwrap_or_default()
        });
        let line = |[site, hosts, loss, outcome]: &[String; 4]| {
            format!("{site:first$} | {hosts:second$} | {loss:third$} | {outcome}")
        };
        f.write_str(&rows.iter().map(line).collect::<Vec<_>>().join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `hosts` are names whose first letter is their site. One that ends with `w` is a witness.
    fn layout(hosts: &str, settings: &serde_json::Value) -> SiteLayout {
        let host = |name: &str| SiteHost {
            name: name.to_owned(),
            site: Some(name[..1].to_owned()),
            is_up: true,
            may_lead: true,
            may_confirm: true,
        };
        let voters: Vec<SiteHost> = hosts.split(' ').map(host).collect();
        let members = voters.iter().filter(|host| !host.name.ends_with('w')).cloned().collect();
        SiteLayout {
            members,
            voters,
            settings: ClusterConfig::from_document(settings).0,
            ..SiteLayout::default()
        }
    }

    fn first_row(layout: &SiteLayout) -> String {
        let row = layout.report().losses.remove(0);
        format!("{}; {}", row.outcome, row.loss)
    }

    #[test]
    fn the_loss_of_the_leaders_site_is_judged_by_votes_and_copies() {
        let quorum = json!({"synchronous_mode": "quorum"});
        let across = json!({"synchronous_mode": "quorum", "synchronous_cross_site": true});
        let two = json!({"synchronous_mode": "quorum", "synchronous_node_count": 2});
        let local = json!({"synchronous_mode": "quorum", "postgresql": {"parameters": {"synchronous_commit": "local"}}});
        for (hosts, settings, expected) in [
            ("a1 b1 c1", &local, "fails over by itself; the last commits"),
            ("a1 a2 b1 b2 cw", &across, "fails over by itself; nothing"),
            ("a1 a2 b1 b2 cw", &two, "fails over by itself; nothing"),
            ("a1 b1 c1", &quorum, "fails over by itself; nothing"),
            ("a1 a2 b1 b2 cw", &quorum, "needs a person: run matriarchctl failover"),
            ("a1 a2 b1 b2 aw", &across, "needs a person: the store has no majority; nothing"),
            ("a1 a2 a3", &across, "needs a person: restore a backup"),
            ("a1 b1 c1", &json!({}), "fails over by itself; up to 1024 kB"),
        ] {
            let row = first_row(&layout(hosts, settings));
            assert!(row.starts_with(expected), "{hosts} {settings}: {row}");
        }
    }

    #[test]
    fn the_sync_record_counts_more_than_the_settings() {
        let mut layout =
            layout("a1 a2 b1 b2 cw", &json!({"synchronous_mode": "on", "synchronous_cross_site": "on"}));
        layout.leader = Some("a1".to_owned());
        let mut with = |standby: &str| {
            layout.sync = Some(SyncState { standbys: [standby.to_owned()].into(), ..SyncState::default() });
            layout.report().losses.iter().map(|row| row.is_automatic).collect::<Vec<_>>()
        };
        assert_eq!((with("b1"), with("a2")), (vec![true; 3], vec![false, true, true]));
    }

    #[test]
    fn each_mistake_is_named() {
        let across = json!({"synchronous_mode": "quorum", "synchronous_cross_site": "prefer_remote"});
        let warnings = |layout: SiteLayout| layout.report().warnings.join("\n");
        assert_eq!(warnings(layout("a1 a2 b1 b2 cw", &across)), "");
        assert!(warnings(layout("a1 a2 a3", &across)).contains("are in the site a"));
        assert!(warnings(layout("a1 b1 bw", &across)).contains("witness bw is in the site b"));
        assert!(warnings(layout("a1 b1 cw", &json!({"preferred_site": "x"}))).contains("no member runs"));
        let mut unnamed = layout("a1 b1 c1", &across);
        unnamed.members[2].site = None;
        assert!(warnings(unnamed).contains("c1 has no site"));
    }
}
