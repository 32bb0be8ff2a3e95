//! `database add`: makes the database and the role of an application, and prints its URI.

use std::time::Duration;

use anyhow::Context as _;
use clap::Subcommand;
use futures::future::join_all;
use matriarch_api::change::verdict::ChangeState;
use matriarch_api::command::databases::{ADD_DATABASE, AddedDatabase, NewDatabase};
use matriarch_config::PoolMode;
use matriarch_config::client_timeout::Route;
use matriarch_dcs::Moment;

use crate::cli::{ClusterArg, ConnectionStringArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::settings::CtlSettings;
use crate::commands::connection_string::{self, ClientArgs, NewLogin};
use crate::commands::query;
use crate::output::prompt::note;

/// Timeout of the leader. It copies the template, and creates each extension.
const TIMEOUT: Duration = Duration::from_secs(300);
/// How long the pools may take to learn the role. They ask every second.
const POOL_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The commands below `database`.
#[derive(Debug, Subcommand)]
pub enum DatabaseCommand {
    /// Create a database and the role that owns it, and print the application's URI
    Add {
        /// The name of the database
        name: String,
        /// The role [default: the name of the database]
        #[arg(long, value_name = "ROLE")]
        owner: Option<String>,
        /// Create this extension in the database; can be given several times
        #[arg(long, value_name = "NAME")]
        extension: Vec<String>,
        /// The mode of the pools: session, or transaction, with which no statement fails in a switchover
        #[arg(long, value_name = "MODE")]
        pool: Option<PoolMode>,
        /// Replace the password of a role that has one
        #[arg(long)]
        new_password: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Runs `database`. The password is made here, and the leader gets only its SCRAM secret.
///
/// # Errors
/// If there is no leader, or it refuses.
pub async fn database(settings: &CtlSettings, command: &DatabaseCommand) -> anyhow::Result<()> {
    let DatabaseCommand::Add { name, owner, extension, pool, new_password, client } = command;
    let access = ClusterAccess::open(settings, None).await?;
    let seen = access.read_state().await?;
    let leader = seen
        .member_list
        .leader()
        .context("the cluster has no leader, so nothing was changed: see matriarchctl why")?;
    let random = matriarch_api::identity::random().context("the system provides no random numbers")?;
    let (owner, password) = (owner.as_ref().unwrap_or(name), format!("{random:032x}"));
    let request = NewDatabase {
        name: name.clone(),
        owner: owner.clone(),
        extensions: extension.clone(),
        pool: *pool,
        secret: Some(postgres_protocol::password::scram_sha_256(password.as_bytes())),
        replaces_password: *new_password,
    };
    let AddedDatabase { has_new_password, verdict } =
        access.send(leader, &ADD_DATABASE, &request, TIMEOUT).await?.unless_refused()?.document()?;
    // The URI must be printed in any case, because the password is nowhere else.
    if verdict.state != ChangeState::Applied {
        note(format!("Warning: {}", verdict.text));
    }
    // The members of a new cluster may have started their pools meanwhile.
    let seen = access.read_state().await.unwrap_or(seen);
    let wants_pool = pool.unwrap_or_else(|| seen.pool_mode(name)) == PoolMode::Transaction;
    let route = connection_string::route(settings, &seen, client.driver, wants_pool);
    if has_new_password {
        let mut login = tokio_postgres::Config::new();
        login.user(owner).password(&password).dbname(name);
        let hosts = connection_string::hosts(&seen, route);
        let attempts = hosts.iter().map(|host| wait_for_login(login.clone(), host, settings, seen.has_tls()));
        for ((host, port), result) in hosts.iter().zip(join_all(attempts).await) {
            if let Err(error) = result {
                note(format!("Warning: {owner} cannot log in from here at {host}, port {port}: {error:#}"));
            }
        }
        note(format!(
            "The database {name} belongs to {owner}. Keep this URI, because the password is not stored:"
        ));
    } else {
        note(format!(
            "The database {name} belongs to {owner}, which keeps its password: --new-password replaces it"
        ));
    }
    let args = ConnectionStringArgs {
        cluster: ClusterArg { cluster: None },
        pool: route == Route::Pool,
        dbname: name.clone(),
        username: Some(owner.clone()),
        client: client.clone(),
    };
    let login = NewLogin { password: has_new_password.then_some(password.as_str()) };
    connection_string::print(&access, settings, &seen, &args, Some(login)).await
}

/// Returns when a statement has succeeded at this address, or the last error after [`POOL_TIMEOUT`].
async fn wait_for_login(
    mut login: tokio_postgres::Config,
    (host, port): &(String, u16),
    settings: &CtlSettings,
    has_tls: bool,
) -> anyhow::Result<()> {
    login.host(host).port(*port);
    let root = if has_tls { settings.client.tls.cacert.as_deref() } else { None };
    let end = Moment::now() + POOL_TIMEOUT;
    loop {
        let attempt = async {
            let (client, _connection) = query::connect(login.clone(), root).await?;
            anyhow::Ok(client.batch_execute("SELECT").await?)
        };
        let result = tokio::time::timeout(POOL_TIMEOUT, attempt).await.context("there is no answer")?;
        if result.is_ok() || Moment::now() >= end {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
