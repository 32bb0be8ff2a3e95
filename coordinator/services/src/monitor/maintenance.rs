//! Gives `maintenance_duty` the wall clock and the objections to a switchover, and writes the record that it returns.

use std::time::Duration;

use jiff::tz::TimeZone;
use matriarch_api::change::log::Author;
use matriarch_api::problem::{Finding, Kind};
use matriarch_api::verdict::Verdict;
use matriarch_api::wall_clock;
use matriarch_core::operation::{MaintenanceDuty, OpenWindow, WindowKind, maintenance_duty};
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Failover, Operation, Revision};
use matriarch_member::service::ServiceName;
use matriarch_postgres::fitness;

use crate::background::Background;
use crate::runner::{Outcome, Service};

const INTERVAL: Duration = Duration::from_secs(10);
const WAY_OUT: &str = "correct this, or do it yourself with matriarchctl";

#[derive(Default)]
pub struct Maintenance {
    /// The start of the last window in which it has handed over.
    handed_over_in: Option<u64>,
}

impl Service for Maintenance {
    const NAME: ServiceName = ServiceName::Maintenance;
    const DELAY: Duration = INTERVAL;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let view = background.view();
        let (restart, handover) = match background.due_work(&view, self.handed_over_in).await {
            None => (None, None),
            Some((_, MaintenanceDuty::Restart(record))) => {
                (background.restart(&view, record).await.err(), None)
            }
            Some((start, MaintenanceDuty::HandOver(request))) => {
                if request.is_ok() {
                    self.handed_over_in = Some(start);
                }
                (None, background.hand_over(request).await.err())
            }
        };
        for (what, error) in [(Kind::BeginRestart, restart), (Kind::MoveToSite, handover)] {
            background.problems.note(what, error.map(|error| format!("{error:#}")), WAY_OUT);
        }
        Ok(INTERVAL)
    }
}

impl Background {
    /// Returns the start of the open window, and what is due in it.
    async fn due_work(
        &self,
        view: &ClusterView,
        handed_over_in: Option<u64>,
    ) -> Option<(u64, MaintenanceDuty)> {
        let (settings, status, now) = (self.settings(), self.status(), wall_clock::now());
        status.lease?;
        let (kind, start, proxies) = match &settings.postgres.maintenance {
            Some(maintenance) => {
                let start = maintenance.open_since(&now.to_zoned_datetime(TimeZone::system()))?;
                (
                    WindowKind::Scheduled,
                    start.as_second().cast_unsigned() * 1000,
                    maintenance.proxies.as_slice(),
                )
            }
            None => (
                WindowKind::SettingsFile,
                crate::settings_file::restart_due_since(self, view).await?,
                &[][..],
            ),
        };
        let mut window = OpenWindow {
            kind,
            start,
            now: now.as_millisecond().cast_unsigned(),
            has_handed_over: handed_over_in == Some(start),
            missing: status.why.missing.iter().chain(&status.why.former).map(ToString::to_string).collect(),
            objection: None,
        };
        let duty =
            |window: &OpenWindow| maintenance_duty(view, &settings.cluster, &settings.node.name, window);
        // The objections need a call to each member and a session in each database, so only if something is due.
        duty(&window)?;
        window.objection = self.proxy_warning(view, proxies).await;
        if window.objection.is_none() && view.members.len() > 1 && status.postgres.writable {
            let session = self.session().await?;
            window.objection = fitness::switchover_losses(&session, (&settings.paths, &settings.local()))
                .await
                .into_iter()
                .next();
        }
        Some((start, duty(&window)?))
    }

    /// Returns the first warning of `/overview` about a proxy. `None` also if there is no answer. Any client
    /// can look like HAProxy, so only the `named` ones count.
    async fn proxy_warning(&self, view: &ClusterView, named: &[String]) -> Option<String> {
        let url = call_url(view.leader_member()?.api_url.as_deref()?, "overview");
        let mut overview = self.client.ask("GET", &url, None, INTERVAL).await.ok()?.json()?;
        let verdict: Verdict = serde_json::from_value(overview.get_mut("verdict")?.take()).ok()?;
        let counts = |finding: &Finding| match finding.kind {
            Kind::HaproxyMissesMember => named.contains(&finding.subject),
            kind => kind == Kind::UncontrolledPgBouncer,
        };
        verdict.findings.into_iter().find(counts).map(|finding| finding.text)
    }

    async fn restart(&self, view: &ClusterView, record: Result<Operation, String>) -> anyhow::Result<()> {
        let guard = view.operation.as_ref().map_or(Revision(0), |last| last.revision);
        let record = record.map_err(anyhow::Error::msg)?;
        if self.dcs.write_operation(&record, guard, None).await? {
            tracing::info!("a restart is pending: a rolling restart begins, for {}", record.asked_by);
            self.calls.post(Author { user: record.asked_by, command: "restart".to_owned() });
        }
        Ok(())
    }

    async fn hand_over(&self, request: Result<Failover, String>) -> anyhow::Result<()> {
        let request = request.map_err(anyhow::Error::msg)?;
        self.dcs.write_failover(&request, None).await?;
        let site = request.site.unwrap_or_default();
        tracing::info!("the maintenance window is open: handing over to the preferred site {site}");
        Ok(())
    }
}
