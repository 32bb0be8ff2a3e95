//! `tls` and `new-passwords`: change the certificates or the passwords of all members. Each is an operation.

use anyhow::bail;
use clap::Subcommand;
use matriarch_api::command::operation::{OperationRequest, OperationStatus};
use matriarch_dcs::{KeyringChange, StoreMember};
use serde_json::json;

use crate::cli::{ClusterArg, ForceArg};
use crate::cluster::ClusterAccess;
use crate::cluster::settings::CtlSettings;
use crate::commands::{list, operation};
use crate::output::prompt::{self, note, say};
use crate::output::report;

/// The arguments of each change.
#[derive(Debug, clap::Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    cluster: ClusterArg,
    #[command(flatten)]
    force: ForceArg,
}

/// The commands below `tls`.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Give each member a certificate, and use TLS for REST and replication
    On(ChangeArgs),
    /// Stop using the certificates of matriarch
    Off(ChangeArgs),
    /// Replace the certificate authority, and the certificates of all members
    NewAuthority(ChangeArgs),
    /// Put the names that new-authority has added into the certificates
    NewNames(ChangeArgs),
}

/// `tls`.
///
/// # Errors
/// See [`change`].
pub async fn tls(settings: &CtlSettings, command: &TlsCommand) -> anyhow::Result<()> {
    match command {
        TlsCommand::On(args) => change(settings, KeyringChange::TlsOn, args).await,
        TlsCommand::Off(args) => change(settings, KeyringChange::TlsOff, args).await,
        TlsCommand::NewAuthority(args) => change(settings, KeyringChange::Authority, args).await,
        TlsCommand::NewNames(args) => change(settings, KeyringChange::Names, args).await,
    }
}

/// Requests the change, and waits for its end.
///
/// # Errors
/// If it is refused, fails or is cancelled.
pub async fn change(settings: &CtlSettings, change: KeyringChange, args: &ChangeArgs) -> anyhow::Result<()> {
    let access = ClusterAccess::open(settings, args.cluster.cluster.as_deref()).await?;
    let seen = access.read_state().await?;
    for name in list::absent_members(&access, &seen.member_list, &["missing"]).await {
        note(format!("{name} is down: it will apply this change when it is back"));
    }
    if change == KeyringChange::Passwords {
        note_kept_store_password(access.store_members().await.iter());
    }
    let has_partner = access.settings_document().await?.is_some_and(|it| it.get("partner_cluster").is_some());
    let (question, afterwards) = match change {
        KeyringChange::TlsOn => (
            "Use TLS? Other hosts must then send REST passwords over https",
            "Applications and HAProxy work as before. To let applications check the servers, run matriarchctl connection-string again",
        ),
        KeyringChange::TlsOff => (
            "Stop using TLS? Applications that require it will fail, and so will an HAProxy with check-ssl",
            "Members send rows in clear text now. If HAProxy checks with TLS, its checks now fail: run matriarchctl haproxy again",
        ),
        KeyringChange::Authority => (
            "Replace the certificate authority?",
            "Copy the new <data_dir>.tls/root.crt to the clients that use it. Until then they trust the old authority, and \
             work if their file is at most five changes old",
        ),
        KeyringChange::Names => (
            "Do all clients have the present root.crt? An earlier one refuses a certificate with new names",
            "Clients can use sslmode=verify-full with each name of the members",
        ),
        KeyringChange::Passwords if seen.modes.standby_cluster => (
            "Replace the passwords that this standby cluster does not share with its source?",
            "The roles of Postgres keep their passwords, and with a partner so does REST: change those in the cluster that \
             takes writes",
        ),
        KeyringChange::Passwords => (
            "Replace the passwords of REST, of the embedded store, and of matriarch's roles in Postgres?",
            "The new passwords are in the password files of each member. A member that was down fetches them \
             itself. Copy them to other programs that use them",
        ),
    };
    if !args.force.force && !prompt::confirm(question)? {
        bail!("nothing was changed");
    }
    let begun = operation::begin(&access, &seen, &OperationRequest::Credentials { change }).await?;
    let ended = operation::watch(&access, begun.id).await?;
    report::note_result(|| json!(OperationStatus::from(&ended)));
    say(format!("Success: {ended}. {afterwards}"))?;
    if change == KeyringChange::Passwords && has_partner && !seen.modes.standby_cluster {
        say(
            "The partner cluster has them too, except for its store password: run this command there as well",
        )?;
    }
    Ok(())
}

/// Says so if a change of the passwords leaves out that of the embedded store, which has these members.
pub fn note_kept_store_password<'a>(mut members: impl Iterator<Item = &'a StoreMember>) {
    if members.any(StoreMember::needs_store_password_by_hand) {
        note(
            "raft.password is unchanged, because a witness uses it or does not answer: see The store in the \
             manual",
        );
    }
}
