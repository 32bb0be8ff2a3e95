//! `remove`: deletes all records of a cluster from the store. Asks three questions, because this
//! cannot be undone.

use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use http::Method;

use crate::cluster::ClusterAccess;
use crate::cluster::members::MemberList;
use crate::commands::list_rows;
use crate::output::OutputFormat;
use crate::output::prompt::{ask_always, say};

/// Timeout for checking if a member is running.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints the members, asks for confirmation, and deletes all keys of the cluster.
///
/// # Errors
/// If a member is running or an answer is wrong. Then nothing is deleted.
pub async fn remove(access: &ClusterAccess, format: OutputFormat) -> anyhow::Result<()> {
    let cluster = access.cluster();
    let view = access.view().await?;
    let protected = view.config.as_ref().is_some_and(|config| matriarch_api::protects(&config.value));
    if protected && view.protection.unprotected.is_none() {
        bail!(
            "matriarch.deletion_protection is on for the records of {cluster}, and it takes two people to switch \
             it off: run matriarchctl approvals ask with the action forget; nothing was removed"
        );
    }
    let member_list = MemberList::from_view(&view);
    list_rows::show(&member_list, cluster, format)?;
    let alive = running_members(access, &member_list).await;
    if !alive.is_empty() {
        bail!(
            "{} of {cluster} would write the records again at once: stop the daemon there first; nothing was removed",
            alive.join(", ")
        );
    }
    if ask_always("Please confirm the cluster name to remove")? != cluster {
        bail!("Cluster names specified do not match: nothing was removed");
    }
    let message = "Yes I am aware";
    let question =
        format!("You are about to remove all information in DCS for {cluster}, please type: \"{message}\"");
    if ask_always(&question)? != message {
        bail!("You did not exactly type \"{message}\": nothing was removed");
    }
    if let Some(leader) = &view.leader {
        let question = "This cluster currently is healthy. Please specify the leader name to continue";
        if ask_always(question)? != leader.name.as_str() {
            bail!("You did not specify the current leader of the cluster: nothing was removed");
        }
    }
    access.remove().await?;
    say(format!("the records of {cluster} are removed; data directories stay as they are"))
}

/// Returns the members whose daemon answers.
async fn running_members(access: &ClusterAccess, member_list: &MemberList) -> Vec<String> {
    let requests = member_list.members.iter().map(|member| async {
        let url = member.api_url.as_deref()?;
        let answer = access.rest().ask(url, Method::GET, "liveness", None, MEMBER_TIMEOUT).await;
        answer.is_ok().then(|| member.name.clone())
    });
    join_all(requests).await.into_iter().flatten().collect()
}
