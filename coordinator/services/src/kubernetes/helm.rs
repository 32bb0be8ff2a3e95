//! Lets Helm hear the verdict on its values (docs/src/design.md#kubernetes). A hook puts them into the
//! ConfigMap `SET-proposal`, its Job adds the phase, and the leader writes its verdict there.

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use kube::api::{DynamicObject, Patch, PatchParams};
use matriarch_api::change::verdict::{ChangeState, ChangeVerdict};
use matriarch_api::wall_clock;
use matriarch_config::SettingsFile;
use matriarch_dcs::Moment;
use matriarch_member::service::ServiceName;
use serde_json::{Value, json};

use super::secrets::outdated_logins;
use super::{Objects, TIMEOUT};
use crate::background::Background;
use crate::runner::{Outcome, Service};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long the check before an upgrade waits for a leader.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the hook after it waits for any answer, and for a member that has not applied the values.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the hook of an installation waits for the pods. Helm gives up after 300 s.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Helm has given up a proposal of this age, in seconds.
const ABANDONED: i64 = 3600;

/// When a hook runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Before an upgrade changes anything.
    Check,
    /// After the first installation.
    Install,
    /// After an upgrade or a rollback.
    Apply,
}

/// The content of the ConfigMap.
struct Proposal {
    map: DynamicObject,
}

impl Proposal {
    async fn read(objects: &Objects) -> anyhow::Result<Option<Self>> {
        let name = format!("{}-proposal", objects.set);
        Ok(tokio::time::timeout(TIMEOUT, objects.config_maps.get_opt(&name)).await??.map(|map| Self { map }))
    }

    async fn write(objects: &Objects, patch: Value) -> anyhow::Result<()> {
        let (name, options) = (format!("{}-proposal", objects.set), PatchParams::default());
        tokio::time::timeout(TIMEOUT, objects.config_maps.patch(&name, &options, &Patch::Merge(patch)))
            .await??;
        Ok(())
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.map.data.get("data")?.get(key)?.as_str()
    }

    fn phase(&self) -> Option<Phase> {
        serde_json::from_value(self.text("phase")?.into()).ok()
    }

    fn is_check(&self) -> bool {
        self.phase() == Some(Phase::Check)
    }

    fn verdict(&self) -> Option<ChangeVerdict> {
        serde_json::from_str(self.text("verdict")?).ok()
    }

    fn is_final(&self, verdict: &ChangeVerdict) -> bool {
        use ChangeState::{Pending, Restarting, Unconfirmed};
        self.is_check() || !matches!(verdict.state, Pending | Restarting | Unconfirmed)
    }
}

/// The leader answers proposals.
pub(crate) struct Verdicts {
    set: String,
    connection: Option<Objects>,
}

impl Verdicts {
    pub const fn new(set: String) -> Self {
        Self { set, connection: None }
    }

    async fn answer(&mut self, background: &Background) -> anyhow::Result<()> {
        let objects = self.connection.take().map_or_else(|| Objects::new(&self.set), Ok)?;
        let is_open = |proposal: &Proposal| {
            let created = proposal.map.metadata.creation_timestamp.as_ref().map(|at| json!(at));
            let created = created.and_then(|at| at.as_str()?.parse::<jiff::Timestamp>().ok());
            created.is_none_or(|at| wall_clock::now().as_second() - at.as_second() < ABANDONED)
                && proposal.phase().is_some()
                && !proposal.verdict().is_some_and(|verdict| proposal.is_final(&verdict))
        };
        if let Some(proposal) = Proposal::read(&objects).await?.filter(is_open) {
            let verdict = judge(background, &objects, &proposal).await?;
            let guard = json!({"resourceVersion": proposal.map.metadata.resource_version});
            let patch = json!({"metadata": guard, "data": {"verdict": json!(verdict).to_string()}});
            Proposal::write(&objects, patch).await?;
        }
        self.connection = Some(objects);
        Ok(())
    }
}

impl Service for Verdicts {
    const NAME: ServiceName = ServiceName::HelmVerdict;

    async fn pass(&mut self, background: &Background) -> Outcome {
        // The hook says that it has got no answer, and the other services report the API server.
        if background.status().lease.is_some()
            && let Err(error) = self.answer(background).await
        {
            tracing::debug!("a hook of Helm was not answered: {error:#}");
        }
        Ok(POLL_INTERVAL)
    }
}

async fn judge(
    background: &Background,
    objects: &Objects,
    proposal: &Proposal,
) -> anyhow::Result<ChangeVerdict> {
    let file =
        match SettingsFile::parse(proposal.text("settings.yml").unwrap_or_default(), Path::new("settings")) {
            Ok(file) => file,
            Err(problem) => return Ok(ChangeVerdict::new(ChangeState::Refused, format!("{problem:#}"))),
        };
    let memory = proposal.text("memory").and_then(|bytes| bytes.parse().ok()).filter(|_| proposal.is_check());
    let verdict = background.changer().judge_file(&file, memory).await?;
    if !matches!(verdict.state, ChangeState::Applied | ChangeState::NeedsRestart) || proposal.is_check() {
        return Ok(verdict);
    }
    let logins = tokio::time::timeout(TIMEOUT, outdated_logins(&background.settings(), objects)).await??;
    Ok(match (logins.first(), background.view().open_operation().filter(|it| it.waits_until().is_none())) {
        (Some(login), _) => ChangeVerdict::new(
            ChangeState::Unconfirmed,
            format!("The database {} has no URI yet.", login.database),
        ),
        (None, Some(open)) => ChangeVerdict::new(ChangeState::Pending, open.to_string()),
        (None, None) => verdict,
    })
}

/// True if a pod is ready. After a change, all must also be the new ones.
async fn can_answer(objects: &Objects, phase: Phase) -> anyhow::Result<bool> {
    let Some(set) = tokio::time::timeout(TIMEOUT, objects.sets.get_opt(&objects.set)).await?? else {
        return Ok(false);
    };
    let number = |path| set.data.pointer(path).and_then(Value::as_i64).unwrap_or(0);
    let is_rolled_out = number("/status/updatedReplicas") == number("/spec/replicas")
        && set.metadata.generation == Some(number("/status/observedGeneration"));
    Ok(number("/status/readyReplicas") > 0 && (phase == Phase::Check || is_rolled_out))
}

/// The Job of a hook: prints the verdict.
///
/// # Errors
/// If the leader refuses the values, or they are not applied.
pub async fn hear_verdict(set: &str, phase: Phase) -> anyhow::Result<()> {
    let (objects, is_check) = (Objects::new(set)?, phase == Phase::Check);
    let end = Moment::now() + if phase == Phase::Install { START_TIMEOUT } else { Duration::ZERO };
    while !can_answer(&objects, phase).await? {
        // An upgrade must be able to repair a cluster that is down. With --wait, the pods are ready before this.
        if Moment::now() >= end {
            println!("The values were not checked, because the pods are not ready. See matriarchctl list.");
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Proposal::write(&objects, json!({"data": {"phase": phase, "verdict": null}})).await?;
    let (mut last, mut since) = (None, Moment::now());
    loop {
        let proposal = Proposal::read(&objects).await.ok().flatten();
        let verdict = proposal.as_ref().and_then(Proposal::verdict).or(last.clone());
        if verdict != last {
            (last, since) = (verdict.clone(), Moment::now());
            let said = verdict.iter().filter(|it| it.state != ChangeState::Refused);
            said.flat_map(|it| it.warnings.iter().chain([&it.text])).for_each(|line| println!("{line}"));
        }
        let waited = Moment::now().since(since);
        match verdict {
            Some(ChangeVerdict { state: ChangeState::Refused, text, .. }) => {
                bail!("the leader refuses the values: {text}")
            }
            Some(verdict) if proposal.is_some_and(|it| it.is_final(&verdict)) => return Ok(()),
            Some(ChangeVerdict { state: ChangeState::Unconfirmed, text, .. }) if waited > ANSWER_TIMEOUT => {
                bail!("{text}")
            }
            None if is_check && waited > CHECK_TIMEOUT => {
                println!("The values were not checked, because no leader has answered.");
                return Ok(());
            }
            None if waited > ANSWER_TIMEOUT => bail!("no leader has answered: see matriarchctl list"),
            // The timeout of Helm ends the wait for a restart or an operation.
            _ => tokio::time::sleep(POLL_INTERVAL / 4).await,
        }
    }
}
