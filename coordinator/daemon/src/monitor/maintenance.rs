//! On the leader, uses the maintenance window: begins a rolling restart if a restart is pending, and then hands over to
//! the preferred site.

use std::time::Duration;

use anyhow::{bail, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use matriarch_api::wall_clock;
use matriarch_core::operation;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{
    ClusterView, Failover, Member, Operation, RestartFilter, Revision, RollingRestart, Work,
};

use super::Monitor;

const INTERVAL: Duration = Duration::from_secs(10);
/// In the place of a user in the record of the operation.
const REQUESTER: &str = "the maintenance window";

impl Monitor {
    pub(super) async fn watch_maintenance_window(&self) {
        let mut handed_over_in = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let cause = self.restart_if_due().await.err().map(|error| format!("{error:#}"));
            self.retries.state(
                "restart in the maintenance window",
                cause,
                "correct this, or wait for the next window",
            );
            let cause =
                self.hand_over_if_due(&mut handed_over_in).await.err().map(|error| format!("{error:#}"));
            self.retries.state(
                "move to the preferred site",
                cause,
                "correct this, or wait for the next window",
            );
        }
    }

    /// Requests a switchover to `preferred_site`, once in each window. `tried_in` is the start of the last window with
    /// such a request.
    async fn hand_over_if_due(&self, tried_in: &mut Option<Timestamp>) -> anyhow::Result<()> {
        let (settings, status) = (self.input().settings, self.status());
        let preferred = settings.cluster.failover.preferred_site.as_ref();
        let Some(site) = preferred.filter(|site| Some(*site) != settings.node.site.as_ref()) else {
            return Ok(());
        };
        let window = settings
            .postgres
            .maintenance
            .as_ref()
            .filter(|_| status.lease.is_some() && !status.settings.pause);
        let start =
            window.and_then(|it| it.open_since(&wall_clock::now().to_zoned_datetime(TimeZone::system())));
        if start.is_none() || start == *tried_in {
            return Ok(());
        }
        // The watched view may not show a rolling restart that has just begun.
        let view = self.dcs.load().await?;
        if view.open_operation().is_some() || view.failover.is_some() {
            return Ok(());
        }
        let is_ready = |member: &Member| {
            member.site.as_ref() == Some(site) && member.is_streaming() && member.tags.may_lead()
        };
        ensure!(view.members.values().any(is_ready), "no member in the site {site} streams and may lead");
        if let Some(warning) = self.proxy_warning(&view).await {
            bail!(warning);
        }
        let (leader, reason) =
            (Some(settings.node.name.to_string()), Some(format!("{site} is the preferred site")));
        let request = Failover { leader, site: Some(site.clone()), reason, ..Failover::default() };
        *tried_in = start;
        self.dcs.write_failover(&request, None).await?;
        tracing::info!("the maintenance window is open: handing over to the preferred site {site}");
        Ok(())
    }

    /// Returns the first warning of `/overview` about a proxy. `None` also if there is no answer.
    async fn proxy_warning(&self, view: &ClusterView) -> Option<String> {
        let url = call_url(view.leader_member()?.api_url.as_deref()?, "overview");
        let overview = self.client.ask("GET", &url, None, INTERVAL).await.ok()?.json()?;
        overview.pointer("/warnings/0")?.as_str().map(str::to_owned)
    }

    async fn restart_if_due(&self) -> anyhow::Result<()> {
        let (settings, status, view, now) =
            (self.input().settings, self.status(), self.view(), wall_clock::now());
        let is_pending = status.lease.is_some() && view.members.values().any(|member| member.restart.pending);
        let window = settings.postgres.maintenance.as_ref().filter(|_| is_pending && !status.settings.pause);
        let Some(start) =
            window.and_then(|window| window.open_since(&now.to_zoned_datetime(TimeZone::system())))
        else {
            return Ok(());
        };
        // Once in each window: a restart that has failed or was cancelled needs a person. An id is a time in
        // milliseconds.
        let has_run = |last: &Operation| {
            last.asked_by == REQUESTER && last.id.cast_signed() >= start.as_second() * 1000
        };
        if view.open_operation().is_some() || view.operation.as_ref().is_some_and(|last| has_run(&last.value))
        {
            return Ok(());
        }
        let missing =
            status.why.missing.iter().chain(&status.why.former).map(ToString::to_string).collect::<Vec<_>>();
        ensure!(missing.is_empty(), "a member is down and was not removed: {}", missing.join(", "));
        // The restart ends with a switchover, perhaps to a new member that a proxy does not know yet.
        if let Some(warning) = self.proxy_warning(&view).await {
            bail!(warning);
        }
        let restart = RollingRestart {
            filter: RestartFilter { pending: true, ..RestartFilter::default() },
            ..RollingRestart::default()
        };
        let record = operation::begin(
            &view,
            false,
            REQUESTER.to_owned(),
            Work::RollingRestart(restart),
            None,
            now.as_millisecond().cast_unsigned(),
        );
        let guard = view.operation.as_ref().map_or(Revision(0), |last| last.revision);
        if self.dcs.write_operation(&record.map_err(anyhow::Error::msg)?, guard, None).await? {
            tracing::info!(
                "the maintenance window is open, and a restart is pending: a rolling restart begins"
            );
        }
        Ok(())
    }
}
