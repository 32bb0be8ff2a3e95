//! The link to one PgBouncer. Clients wait while the leader is lost, or does not take writes yet. When
//! the local server takes writes, PgBouncer gets its address and ends the pause.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::problem::Kind;
use matriarch_config::{Address, NewAddress, NodeName, PgBouncerConfig};
use matriarch_dcs::{Moment, WatchedView};
use matriarch_member::log::RateLimit;
use matriarch_member::pgbouncer::console::{Console, ConsoleError, for_each_database};
use matriarch_member::pgbouncer::{ConsoleStates, LeaderLoss, LocalServerRole, PgBouncerState};
use matriarch_os::operator_command;
use tokio::sync::watch;

use super::address_file::MemberFiles;
use super::arrival::Arrival;
use super::member_addresses::MemberAddresses;
use super::{outside_settings, pool};
use crate::background::Background;

/// Pause after a failure while clients may wait.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause after a failure while another member leads.
const REPLICA_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Pause after a failure on the primary, for [`RESTART_TIME`] after PgBouncer has closed the connection. A restarted
/// PgBouncer may lead its clients to a replica.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
const RESTART_TIME: Duration = Duration::from_secs(10);
/// How often each member checks if PgBouncer is paused.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While the local primary takes writes, a pause is not needed, and is ended after this time.
const NEEDLESS_PAUSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the answer to a pause after a failure. The pause begins at once, but its answer waits
/// for the end of all transactions, also of those on a silent server.
const PAUSE_ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// If no transaction of waiting clients ends within this time, PgBouncer does not reach the leader.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the operator's command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take until PgBouncer knows the new address.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before PgBouncer is asked for the address again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After a refused login PgBouncer waits this long, instead of `server_login_retry` (15 s). It is shorter
/// than the fastest start of Postgres: if it has not passed at the `RESUME`, PgBouncer tries 0.3 s later
/// (chaos/findings/pgbouncer-short-login-retry.sh).
const LOGIN_RETRY_SECONDS: &str = "0.01";

/// One PgBouncer, and the commands that it has received.
pub struct PgBouncerLink {
    config: PgBouncerConfig,
    address: Address,
    background: Background,
    members: MemberAddresses,
    /// Only with `address_file`.
    member_files: Option<MemberFiles>,
    /// Only if PgBouncer's address for the primary never changes.
    arrival: Option<Arrival>,
    console: Option<Console>,
    pause: KnownPause,
    /// The value of `PgBouncerState::primary_starts` when PgBouncer was last pointed to the local primary.
    known_starts: u64,
    /// PgBouncer points to the local server, and that has been the primary ever since.
    points_here: bool,
    /// The connection is newer than the last address from this member. A restarted PgBouncer has read its first
    /// file again, with any address or none.
    may_be_restarted: bool,
    /// The local server has taken writes since this link began: only the daemon or its settings are new.
    was_always_primary: bool,
    /// When PgBouncer got the address of the local primary.
    address_set_at: Moment,
    /// When to restore `server_login_retry`, and its earlier value.
    saved_login_retry: Option<(Moment, String)>,
    log_limit: RateLimit,
}

/// What this member knows of the pause of one PgBouncer.
#[derive(Debug, Default)]
struct KnownPause {
    /// Clients were paused because there is no primary. It stays true after `pause_timeout`, so that
    /// they are not paused again for the same reason.
    was_requested: bool,
    /// This member began the present pause, because its primary had crashed or was killed.
    is_for_crash: bool,
    /// Since when clients have been seen to wait.
    since: Option<Moment>,
}

impl Drop for PgBouncerLink {
    /// The settings have changed, so the problems with the old ones are over.
    fn drop(&mut self) {
        self.background.problems.clear(Kind::RoutePgBouncer.of(&self.address));
        self.background.problems.clear(Kind::PausePgBouncer.of(&self.address));
    }
}

impl PgBouncerLink {
    pub fn new(config: PgBouncerConfig, address: Address, background: Background) -> Self {
        let member_files = match &config.address {
            NewAddress::File(file) => Some(MemberFiles::new(file, address.clone())),
            _ => None,
        };
        Self {
            member_files,
            arrival: (config.address == NewAddress::Same)
                .then(|| Arrival::new(background.clone(), config.clone())),
            config,
            address,
            background,
            members: MemberAddresses::default(),
            console: None,
            pause: KnownPause::default(),
            known_starts: 0,
            points_here: false,
            may_be_restarted: false,
            was_always_primary: true,
            address_set_at: Moment::default(),
            saved_login_retry: None,
            log_limit: RateLimit::default(),
        }
    }

    /// Follows the state of the local server until the settings change.
    pub async fn follow(
        mut self,
        mut state: watch::Receiver<PgBouncerState>,
        consoles: watch::Sender<ConsoleStates>,
    ) {
        let mut restart_ends = Moment::default();
        loop {
            let current = state.borrow_and_update().clone();
            if let Some(view) = &self.background.watched.borrow().view {
                self.members.update(view, Moment::now());
            }
            let done = self.step(&current, &state).await;
            consoles.send_modify(|consoles| {
                let name = self.address.to_string();
                if current.server == LocalServerRole::Starting || done.is_err() {
                    consoles.unpaused.remove(&name);
                }
                if done.is_ok() {
                    consoles.working.insert(name)
                } else {
                    consoles.working.remove(&name)
                };
            });
            self.report(&done);
            let delay = match done {
                Err(_) if current.server == LocalServerRole::Other && current.loss.is_none() => {
                    REPLICA_RETRY_DELAY
                }
                Err(error)
                    if Moment::now() < restart_ends
                        && matches!(error.downcast_ref(), Some(ConsoleError::Connect(_))) =>
                {
                    RECONNECT_DELAY
                }
                Err(_) => RETRY_DELAY,
                Ok(()) => self.next_check(&current),
            };
            let closed = async {
                match &mut self.console {
                    Some(console) => console.closed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                () = closed => (self.console, restart_ends) = (None, Moment::now() + RESTART_TIME),
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Reports the result of a step. The pool of a member that has no record may be gone with its host.
    fn report(&mut self, done: &anyhow::Result<()>) {
        let is_managed = self.config.address == NewAddress::Managed;
        let is_published =
            || self.background.view().members.values().any(|it| it.pool.as_ref() == Some(&self.address));
        match done {
            Err(error) if !is_managed || is_published() => {
                self.warn(&format!("PgBouncer at {} cannot be used: {error:#}", self.address));
                let way_out = match is_managed {
                    true => "let all members reach that port",
                    false => "correct pgbouncer in the node's file, or start that PgBouncer",
                };
                self.background.problems.note(
                    Kind::RoutePgBouncer.of(&self.address),
                    Some(format!("{error:#}")),
                    way_out,
                );
            }
            _ => self.background.problems.clear(Kind::RoutePgBouncer.of(&self.address)),
        }
    }

    /// Does what the state of the servers needs. After an error the connection is closed.
    async fn step(
        &mut self,
        current: &PgBouncerState,
        state: &watch::Receiver<PgBouncerState>,
    ) -> anyhow::Result<()> {
        let Some((name, own)) = &current.me else { return Ok(()) };
        self.was_always_primary &= !current.is_read_only && current.server != LocalServerRole::Starting;
        if current.is_cut_off {
            // If this node stays the leader, it ends the pause of the other members at once, as a new primary does.
            self.address_set_at = Moment::now();
            return Ok(());
        }
        self.points_here &= matches!(current.server, LocalServerRole::Primary | LocalServerRole::Stopping);
        let (console, is_new) = match self.console.take() {
            Some(console) => (console, false),
            None => (Console::open(&self.config, &self.address).await?, true),
        };
        self.may_be_restarted |= is_new;
        if current.must_wait() {
            let is_sure =
                current.server == LocalServerRole::Starting || current.loss == Some(LeaderLoss::Refused);
            if !self.pause.was_requested && (is_sure || !self.is_served(&console, state.clone()).await?) {
                self.pause.is_for_crash = current.has_crashed && current.server == LocalServerRole::Starting;
                self.console = Some(self.pause_clients(console).await?);
                return Ok(());
            }
        } else if current.server == LocalServerRole::Other {
            self.pause.was_requested = false;
        }
        self.write_member_files(&console, is_new).await?;
        if let Some(arrival) = &mut self.arrival
            && current.server == LocalServerRole::Other
            && current.loss.is_none()
        {
            let mut state = state.clone();
            tokio::select! {
                tested = arrival.test_address(&console, &self.address) => tested?,
                _ = state.changed() => {}
            }
        }
        if current.server == LocalServerRole::Primary
            && (self.known_starts != current.primary_starts || self.may_be_restarted)
        {
            // RECONNECT and RELOAD cancel PgBouncer's logins to the server. Without a pause, clients then
            // get "server login has been failing" (seen with 1.26). So neither is sent without need.
            let is_served = self.points_here && !console.is_paused(&self.config).await?;
            let may_point_elsewhere = self.may_be_restarted && self.config.address != NewAddress::Same;
            if (!self.points_here || may_point_elsewhere)
                && let Err(error) = self.lead_here(&console, name, own).await
            {
                // The pause must end after `pause_timeout`, also if no other member is there.
                self.points_here = false;
                self.check_pause(&console, state).await?;
                return Err(error);
            }
            // If the server is about to stop, its clients must go on waiting.
            let is_still_primary = |state: &PgBouncerState| {
                state.primary_starts == current.primary_starts && state.server == LocalServerRole::Primary
            };
            if is_still_primary(&state.borrow()) {
                if !is_served {
                    self.resume(&console).await?;
                } else if self.may_be_restarted {
                    self.end_login_delay(&console).await?;
                }
                (self.points_here, self.may_be_restarted) = (true, false);
                (self.known_starts, self.pause.was_requested, self.address_set_at) =
                    (current.primary_starts, false, Moment::now());
                tracing::info!("PgBouncer at {} routes its clients to {own}", self.address);
            }
        } else if let Some(arrival) = &mut self.arrival
            && current.server == LocalServerRole::Primary
            && let Some(stray) = arrival.stray_connection(&console).await?
        {
            // The pause closes that connection, and the next step ends it.
            (self.points_here, self.known_starts) = (false, 0);
            self.pause_clients(console).await?;
            anyhow::bail!("{stray}");
        } else {
            self.check_pause(&console, state).await?;
        }
        self.console = Some(console);
        Ok(())
    }

    /// Keeps the files up to date with which another member can give PgBouncer its address.
    async fn write_member_files(&mut self, console: &Console, is_new: bool) -> Result<(), ConsoleError> {
        let Some(files) = &mut self.member_files else { return Ok(()) };
        files.read_conffile(console, is_new).await?;
        let view = self.background.watched.borrow().view.clone().unwrap_or_default();
        if let Err(error) = files.write(&view, &self.config.databases).await {
            self.warn(&format!("the files beside pgbouncer.address_file cannot be written ({error}): let the daemon's user write there"));
        }
        Ok(())
    }

    /// Lets the clients wait. Otherwise PgBouncer fails to log in, and disconnects them. Returns an open
    /// connection.
    async fn pause_clients(&mut self, console: Console) -> Result<Console, ConsoleError> {
        let commands = console.pause_commands(&self.config, &[]).await?;
        let mut usable = Some(console);
        for command in commands {
            let console = self.console_or_new(usable.take()).await?;
            match console.run_within(&command, PAUSE_ANSWER_TIMEOUT).await {
                Ok(_) | Err(ConsoleError::Refused(..)) => usable = Some(console),
                // PgBouncer goes on with the pause, but this connection cannot be used again.
                Err(ConsoleError::TimedOut(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if self.config.address == NewAddress::Managed {
            self.console_or_new(usable.take()).await?.pause_the_rest().await;
        }
        (self.pause.was_requested, self.pause.since) = (true, self.pause.since.or(Some(Moment::now())));
        tracing::info!("clients of PgBouncer at {} wait, because there is no primary", self.address);
        self.console_or_new(usable).await
    }

    async fn console_or_new(&self, open: Option<Console>) -> Result<Console, ConsoleError> {
        match open {
            Some(console) => Ok(console),
            None => Console::open(&self.config, &self.address).await,
        }
    }

    /// True if PgBouncer's clients get answers, or ask nothing. Then only this member cannot reach the
    /// leader.
    async fn is_served(
        &self,
        console: &Console,
        mut state: watch::Receiver<PgBouncerState>,
    ) -> Result<bool, ConsoleError> {
        let before = console.sum("SHOW STATS_TOTALS", &["xact_count"], &self.config).await?;
        tokio::select! {
            () = tokio::time::sleep(PROGRESS_TIMEOUT) => {}
            _ = state.changed() => return Ok(true),
        }
        let waiting = console.busy_clients(&self.config).await?;
        let after = console.sum("SHOW STATS_TOTALS", &["xact_count"], &self.config).await?;
        Ok(waiting == 0 || after != before)
    }

    /// Makes PgBouncer's next connections arrive at the local server.
    async fn lead_here(&self, console: &Console, me: &NodeName, own: &Address) -> anyhow::Result<()> {
        if let Some(arrival) = &self.arrival {
            arrival.wait_for_address(console).await?;
        }
        self.set_address(console, me, own).await
    }

    /// Gives PgBouncer the address of the server of the member `name`.
    async fn set_address(&self, console: &Console, name: &NodeName, server: &Address) -> anyhow::Result<()> {
        let mut files = "its files".to_owned();
        match &self.config.address {
            // The daemon on PgBouncer's host writes the file, perhaps a moment later.
            NewAddress::Same | NewAddress::File(_) => {}
            NewAddress::ConfigFile(file) => {
                files = file.replace("{name}", name.as_str());
                console.set_conffile(&files).await?;
            }
            NewAddress::Managed => {
                if !pool::choose_primary(console, &self.config, name).await?
                    && self.database_with_other_address(console, name, server).await?.is_none()
                {
                    return Ok(());
                }
            }
            NewAddress::Command(line) => {
                let program = operator_command::program("pgbouncer.command", line)?;
                let arguments = [self.address.to_string(), server.host.clone(), server.port.to_string()];
                let done = program.args(arguments).succeed(COMMAND_TIMEOUT).await;
                done.context("pgbouncer.command did not succeed")?;
            }
        }
        let began = Moment::now();
        loop {
            console.run("RELOAD").await.with_context(|| format!("check its log and {files}"))?;
            // PgBouncer 1.18 reports no error if it cannot read its file.
            let mut wrong = self.database_with_other_address(console, name, server).await?;
            if let Some(member_files) = self.member_files.as_ref().filter(|_| wrong.is_some()) {
                member_files.reload(console, name).await?;
                wrong = self.database_with_other_address(console, name, server).await?;
            }
            let Some(wrong) = wrong else { return Ok(()) };
            ensure!(
                Moment::now().since(began) < RELOAD_TIMEOUT,
                "{wrong} and not to {server}, after a RELOAD: check its log and {files}"
            );
            // The pause grows, because a missing file would flood PgBouncer's log.
            tokio::time::sleep(POLL_INTERVAL.max(Moment::now().since(began) / 4)).await;
        }
    }

    /// Returns a database of this cluster that points to another member than `me`. Always `None` with
    /// `NewAddress::Same`, because then the address in PgBouncer never changes.
    async fn database_with_other_address(
        &self,
        console: &Console,
        me: &NodeName,
        own: &Address,
    ) -> Result<Option<String>, ConsoleError> {
        if self.config.address == NewAddress::Same {
            return Ok(None);
        }
        let (ours, others) = (console.targets(&self.config).await?, self.members.others(me));
        let (own, is_managed) = ((own.host.clone(), own.port), self.config.address == NewAddress::Managed);
        // Without a list, the other databases may lead to replicas on purpose.
        if self.config.databases.is_empty() && !is_managed && ours.iter().any(|(_, place)| *place == own) {
            return Ok(None);
        }
        // The daemons write each line of `address_file` and of their pools. So any other address is old, also that of a
        // member that has left.
        let written = if is_managed || self.member_files.is_some() { self.members.get(me) } else { None };
        let wrong =
            ours.iter().find(|(_, place)| written.map_or_else(|| others.contains(place), |own| own != place));
        Ok(wrong.map(|(name, (host, _))| format!("its database {name} points to {host}")))
    }

    /// Makes PgBouncer log in at once, also if its last login has failed. `check_pause` restores its own delay.
    async fn end_login_delay(&mut self, console: &Console) -> Result<(), ConsoleError> {
        let mut login_retry = console.setting("server_login_retry").await?;
        // After a second pause in a short time, PgBouncer still has our own value.
        if let Some((_, saved)) =
            self.saved_login_retry.as_ref().filter(|_| login_retry == LOGIN_RETRY_SECONDS)
        {
            login_retry.clone_from(saved);
        }
        console.run(&format!("SET server_login_retry = '{LOGIN_RETRY_SECONDS}'")).await?;
        let delay = login_retry.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        self.saved_login_retry = delay.map(|delay| (Moment::now() + delay, login_retry));
        Ok(())
    }

    /// Ends the pause. `RECONNECT` makes PgBouncer forget the parameters of the old server: otherwise it
    /// reports to new clients that the server is a standby.
    async fn resume(&mut self, console: &Console) -> Result<(), ConsoleError> {
        self.end_login_delay(console).await?;
        let mut refused = Vec::new();
        // Without a pause, RECONNECT can disconnect clients (chaos/findings/pgbouncer-reconnect-during-login.sh).
        if !self.was_always_primary || console.is_paused(&self.config).await? {
            refused = console.run_each(for_each_database("RECONNECT", &self.config)).await?;
        }
        refused.extend(console.resume(&self.config).await?);
        (self.pause.since, self.pause.is_for_crash) = (None, false);
        if self.config.address != NewAddress::Managed {
            let refused = refused.into_iter().next();
            let found = outside_settings::check(console, &self.config, &self.address, refused).await?;
            found.warnings.iter().for_each(|warning| self.warn(warning));
            let (cause, advice) = found.problem.unzip();
            self.background.problems.note(
                Kind::PausePgBouncer.of(&self.address),
                cause,
                advice.unwrap_or_default(),
            );
        }
        Ok(())
    }

    /// True if the local server has just begun to take writes. Another member may then ask for a pause
    /// too late, because it has only seen that the old leader is lost.
    fn is_new_primary(&self, current: &PgBouncerState) -> bool {
        current.server == LocalServerRole::Primary
            && Moment::now().since(self.address_set_at) < NEEDLESS_PAUSE_TIMEOUT
    }

    /// True if this member has paused the clients for its own primary, and another member takes writes.
    /// A daemon that was frozen sees the end of its server first, and only then the new leader.
    fn has_paused_too_late(&self, current: &PgBouncerState) -> bool {
        let seen = self.background.watched.borrow();
        let leader =
            seen.view.as_ref().and_then(|view| view.members.get_key_value(&view.leader.as_ref()?.name));
        let is_other = |name: &NodeName| current.me.as_ref().is_some_and(|(me, _)| me != name);
        self.pause.is_for_crash
            && current.server == LocalServerRole::Other
            && current.loss.is_none()
            && leader
                .is_some_and(|(name, member)| is_other(name) && member.takes_writes() && member.is_running())
    }

    /// Returns when the present pause must end.
    fn pause_deadline(&self, current: &PgBouncerState) -> Option<Moment> {
        let limit = match current.server {
            LocalServerRole::Primary if !self.points_here => self.config.pause_timeout,
            LocalServerRole::Primary if self.is_new_primary(current) => Duration::ZERO,
            LocalServerRole::Primary => NEEDLESS_PAUSE_TIMEOUT.min(self.config.pause_timeout),
            _ if self.has_paused_too_late(current) => Duration::ZERO,
            _ => self.config.pause_timeout,
        };
        self.pause.since.map(|since| since + limit)
    }

    /// Returns the time until the next check of PgBouncer.
    fn next_check(&self, current: &PgBouncerState) -> Duration {
        // The first connections after a pause show where PgBouncer arrives.
        if self.arrival.is_some() && Moment::now().since(self.address_set_at) < CHECK_INTERVAL {
            return POLL_INTERVAL;
        }
        let left = self.pause_deadline(current).map(|at| Moment::now().until(at));
        left.filter(|left| !left.is_zero()).map_or(CHECK_INTERVAL, |left| left.min(CHECK_INTERVAL))
    }

    /// Ends a pause that lasts too long. A former leader that was frozen may have asked for it too late,
    /// or the new leader cannot reach this PgBouncer. Also sets PgBouncer's own delay after refused
    /// logins again.
    async fn check_pause(
        &mut self,
        console: &Console,
        state: &watch::Receiver<PgBouncerState>,
    ) -> anyhow::Result<()> {
        if let Some((_, login_retry)) = self.saved_login_retry.take_if(|(at, _)| *at <= Moment::now()) {
            console.run(&format!("SET server_login_retry = '{login_retry}'")).await?;
        }
        let is_paused = console.is_paused(&self.config).await?;
        self.pause.since = is_paused.then(|| self.pause.since.unwrap_or(Moment::now()));
        self.pause.is_for_crash &= is_paused;
        let current = state.borrow().clone();
        if self.pause_deadline(&current).is_none_or(|at| Moment::now() < at) {
            return Ok(());
        }
        if current.server == LocalServerRole::Primary && self.points_here {
            tracing::warn!(
                "PgBouncer at {} was paused for no known reason: its clients are resumed",
                self.address
            );
        } else {
            if self.has_paused_too_late(&current) {
                tracing::info!(
                    "another member is the primary now: clients of PgBouncer at {} are resumed",
                    self.address
                );
            } else {
                let limit = self.config.pause_timeout;
                tracing::warn!(
                    "clients of PgBouncer at {} have waited for {limit:?} (pause_timeout): the pause ends. Until a server takes \
                 writes, they get errors, or wait up to its query_wait_timeout",
                    self.address
                );
            }
            let leader = leader(&self.background.watched.borrow());
            if let Some((name, address)) = leader
                && let Err(error) = self.set_address(console, &name, &address).await
            {
                self.warn(&format!("PgBouncer at {} may point to an old primary: {error:#}", self.address));
            }
            self.pause.was_requested = true;
        }
        Ok(self.resume(console).await?)
    }

    /// Logs a warning, but the same one only every ten minutes.
    fn warn(&mut self, text: &str) {
        if self.log_limit.allows_rarely(text, Moment::now()) {
            tracing::warn!("{text}");
        }
    }
}

/// The leader and the address of its server.
fn leader(seen: &WatchedView) -> Option<(NodeName, Address)> {
    let view = seen.view.as_ref()?;
    let name = view.leader.as_ref()?.name.clone();
    let (host, port) = view.members.get(&name)?.postgres_address()?;
    Some((name, Address { host, port }))
}
