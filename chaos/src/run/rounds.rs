//! Plays the rounds of a random run: types a command, injects faults meanwhile, and then checks the cluster.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use matriarch_dcs::Moment;
use tokio::sync::Notify;

use crate::check::history::{CommandRecord, RoundRecord, RunHistory};
use crate::check::{self, CheckOutcome, shown_state};
use crate::cluster::wait::until;
use crate::commands::{self, OperatorCommand, PreparedCommand, ctl};
use crate::fault::FaultTarget;
use crate::run::execute::Run;
use crate::run::{application, collect, inspect};
use crate::scenarios::random::Round;

/// How long the other hosts may take to have a leader while one is lost.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a lasting fault waits for the end of the command.
const COMMAND_PATIENCE: Duration = Duration::from_secs(20);
/// How long `list` and `why` may lag behind.
const SHOWN_TIMEOUT: Duration = Duration::from_secs(45);

impl Run<'_> {
    /// Plays rounds until the time is over, or until one leaves the cluster or its rows damaged.
    pub(super) async fn play_rounds(&self, history: &mut RunHistory) {
        let mut no_transactions = None;
        for (number, round) in (1..).zip(&self.schedule.rounds) {
            let is_late = self.writer.now() / 1000 > self.schedule.duration_ms;
            if self.schedule.last_round.map_or(is_late, |last| number > last) {
                break;
            }
            if !round.command.is_some_and(OperatorCommand::may_discard) {
                no_transactions = None;
            } else if no_transactions.is_none() {
                no_transactions = Some(self.writer.hold_transactions().await);
            }
            let mut record = RoundRecord { number, from: self.writer.now(), ..RoundRecord::default() };
            let what = round.command.map_or_else(|| "faults".to_owned(), |command| command.to_string());
            self.say(&format!("ROUND {number}: {what}"));
            let played = self.play_round(round, &mut record, history).await;
            record.not_whole = played.err().map(|error| format!("{error:#}"));
            record.to = self.writer.now();
            history.schedule.last_round = Some(number);
            let agrees = |(actual, shown): &_| shown_state::differences(actual, shown).is_empty();
            let is_whole = record.not_whole.is_none() && record.state.as_ref().is_some_and(agrees);
            history.rounds.push(record);
            if !self.judge_round(history) || !is_whole {
                break;
            }
        }
    }

    /// Prints what the last round has broken. Returns false if rows are lost or there were two writers.
    fn judge_round(&self, history: &RunHistory) -> bool {
        let Some(record) = history.rounds.last() else { return true };
        let writers = check::single_writer::judge(history);
        let has_one_writer = writers.finding != CheckOutcome::Broken;
        let mut complaints = check::rounds::complaints(history, record);
        complaints.extend(writers.words.into_iter().filter(|_| !has_one_writer));
        complaints.iter().for_each(|complaint| self.say(&format!("BROKEN: {complaint}")));
        if let (Some((actual, _)), true) = (&record.state, complaints.is_empty()) {
            let rows = history.end.present.len();
            self.say(&format!(
                "whole: {} leads on timeline {}, with {rows} rows",
                actual.leader, actual.timeline
            ));
        }
        has_one_writer && record.lost.is_empty()
    }

    async fn play_round(
        &self,
        round: &Round,
        record: &mut RoundRecord,
        history: &mut RunHistory,
    ) -> anyhow::Result<()> {
        let faulted = self.faulted;
        let prepared = self.prepare(round, record).await?;
        let mut faults = round.faults.clone();
        // Later faults of a round hit the member that has the role by then.
        for fault in faults.iter_mut().take(if round.is_lasting { usize::MAX } else { 1 }) {
            *fault = faulted.aim(fault).await;
        }
        let (servers, start) = (faulted.serving().len(), Moment::now());
        let has_ended = Notify::new();
        let command = async {
            let typed = self.type_command(round, prepared.as_ref()).await;
            has_ended.notify_one();
            typed
        };
        let strike = async {
            if !round.is_lasting {
                return (self.run_faults(start, &faults).await, None);
            }
            let active = join_all(faults.iter().map(|fault| self.begin_fault(start, fault))).await;
            let lost: Vec<u8> = active.iter().filter_map(|(fault, _)| fault.node).collect();
            // The rest of the command could still take the majority away.
            let _may_need_the_host = tokio::time::timeout(COMMAND_PATIENCE, has_ended.notified()).await;
            let waited = self.wait_for_leader(round, &lost, servers).await;
            let ended =
                join_all(active.into_iter().map(|(fault, repair)| self.end_fault(fault, repair))).await;
            (ended, waited.err().map(|error| format!("{error:#}")))
        };
        let (typed, (faults, no_leader)) = tokio::join!(command, strike);
        history.happenings.extend(faults);
        record.no_leader = no_leader;
        record.command = typed?;
        if round.ctrl_c_ms.is_some() {
            let read = async || inspect::hidden_operation(faulted).await.map(Some);
            record.hidden_operation = until(SHOWN_TIMEOUT, "the output of list", read).await?;
        }
        self.settle(round, prepared.as_ref(), record).await?;
        self.recover().await?;
        self.read_state(record).await?;
        application::copy_authority(faulted).await?;
        if let Some(prepared) =
            prepared.filter(|_| record.command.as_ref().is_some_and(CommandRecord::is_done))
        {
            record.command_error = prepared.verify(faulted).await.err().map(|error| format!("{error:#}"));
        }
        {
            let journal = self.writer.open();
            let known = history.journal.inserts.len();
            history.journal.inserts.extend(journal.inserts.iter().skip(known).cloned());
            history.journal.discarded.clone_from(&journal.discarded);
        }
        self.notes.copy_to(history);
        collect::update_tickets(faulted, &mut history.tickets);
        let read = async || collect::rows(faulted.cluster.roles().await?.0, &mut history.end).await.map(Some);
        until(SHOWN_TIMEOUT, "the rows", read).await?;
        if self.schedule.commits.are_kept() {
            record.lost = check::no_lost_commit::lost(history).iter().map(|row| row.id).collect();
        }
        Ok(())
    }

    async fn prepare(
        &self,
        round: &Round,
        record: &mut RoundRecord,
    ) -> anyhow::Result<Option<PreparedCommand>> {
        let ends_upgrade =
            matches!(round.command, Some(OperatorCommand::UpgradeFinish | OperatorCommand::UpgradeUndo));
        if !ends_upgrade && commands::finish_upgrade(self.faulted, self.writer).await? {
            self.recover().await?;
        }
        let Some(command) = round.command else { return Ok(None) };
        let host = self.faulted.choose(round.typed_on).await.unwrap_or_default();
        match PreparedCommand::new(self.faulted, command, (host, record.number), self.writer).await {
            Ok(Some(prepared)) => return Ok(Some(prepared)),
            Ok(None) => self.say(&format!("there is nothing to do for {command}")),
            Err(error) => record.command_error = Some(format!("{error:#}")),
        }
        Ok(None)
    }

    async fn type_command(
        &self,
        round: &Round,
        prepared: Option<&PreparedCommand>,
    ) -> anyhow::Result<Option<CommandRecord>> {
        let Some(prepared) = prepared else { return Ok(None) };
        let line = prepared.line.to_string();
        self.say(&line);
        let ended = prepared.line.run(self.faulted, round.ctrl_c_ms.map(Duration::from_millis)).await?;
        let typed = CommandRecord { line, code: ended.code, words: ctl::last_words(&ended).to_owned() };
        self.say(&typed.to_string());
        if typed.is_done() {
            prepared.follow_up(self.faulted).await?;
        }
        Ok(Some(typed))
    }

    /// Waits until the hosts that are not `lost` confirm a write. `servers` members had the rows before the round.
    async fn wait_for_leader(&self, round: &Round, lost: &[u8], servers: usize) -> anyhow::Result<()> {
        let (faulted, since) = (self.faulted, self.writer.now());
        if round.command == Some(OperatorCommand::Pause) {
            commands::resume(faulted, lost).await?;
        }
        let left: Vec<u8> = faulted.all().into_iter().filter(|node| !lost.contains(node)).collect();
        // These commands take one more standby away. In strict mode, a leader without any confirms nothing.
        let away = matches!(round.command, Some(OperatorCommand::Upgrade | OperatorCommand::MemberRemove));
        let is_alone = self.schedule.is_strict() && servers <= lost.len() + 1 + usize::from(away);
        let leads = async || {
            for node in &left {
                let confirms = self.clients.has_confirmed(*node, since);
                if confirms || (is_alone && faulted.node(*node)?.code("/primary").await == 200) {
                    return Ok(Some(*node));
                }
            }
            Ok(None)
        };
        let found = until(LEADER_TIMEOUT, "a leader on the other hosts", leads).await;
        let last = self.notes.last_leader().and_then(|name| faulted.index(&name));
        let has_one_copy = round.command.is_some_and(|command| command.leaves_one_copy(servers));
        if found.is_err() && has_one_copy && last.is_some_and(|last| lost.contains(&last)) {
            self.say("the cluster waits for the only host that has its rows");
            return Ok(());
        }
        self.say(&format!("{} leads while the fault lasts", faulted.node(found?)?.name));
        Ok(())
    }

    /// Waits for the end of what the command has begun, and notes its result.
    async fn settle(
        &self,
        round: &Round,
        prepared: Option<&PreparedCommand>,
        record: &mut RoundRecord,
    ) -> anyhow::Result<()> {
        let (faulted, limit) = (self.faulted, Duration::from_millis(self.schedule.converge_ms));
        let Some(prepared) = prepared else { return Ok(()) };
        if prepared.command == OperatorCommand::Pause {
            commands::resume(faulted, &[]).await?;
        }
        until(2 * limit, "the end of the operation", async || {
            if prepared.command == OperatorCommand::NewPasswords && !round.faults.is_empty() {
                for name in commands::copy_passwords(faulted).await? {
                    self.say(&format!("{name} has missed the new passwords, and gets them by hand"));
                    record.helped.push(name);
                }
                inspect::whole(faulted, self.schedule.commits).await?;
            }
            faulted.choose(FaultTarget::Leader).await.context("there is no leader")?;
            let request = faulted.cluster.store.get(&faulted.cluster.key("failover")).await?;
            ensure!(
                request.is_none_or(|key| !key.value.contains("leader")),
                "a switchover is still requested"
            );
            let last = ctl::operation(faulted).await?;
            if let Some(last) = &last {
                ensure!(last.result.is_some(), "{last}");
            }
            prepared.conclude(faulted, last, self.writer).await.map(Some)
        })
        .await
    }

    /// Records the state of the cluster, and what `matriarchctl` shows, as soon as they agree.
    async fn read_state(&self, record: &mut RoundRecord) -> anyhow::Result<()> {
        let host = self.faulted.all().into_iter().cycle().nth(record.number).unwrap_or_default();
        let agreed = until(SHOWN_TIMEOUT, "list and why", async || {
            let actual = inspect::whole(self.faulted, self.schedule.commits).await?;
            let (actual, shown) = record.state.insert((actual, inspect::shown(self.faulted, host).await?));
            Ok(shown_state::differences(actual, shown).is_empty().then_some(()))
        })
        .await;
        if record.state.is_some() { Ok(()) } else { agreed }
    }
}
