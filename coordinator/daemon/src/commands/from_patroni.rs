//! `--generate-config --from-patroni`: prepares the move of a running cluster to the embedded store. It asks only
//! Patroni's REST API, so it works with each of Patroni's stores (docs/src/design.md#patroni).

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_config::{Address, NewNode, NodeConfig, NodeName, PORTS, PatroniFile, StoreVoter, WITNESS};
use matriarch_dcs::PeerAnswer;
use matriarch_dcs::url::{call_url, rest_address};
use matriarch_member::settings;
use serde_json::{Value, json};

use super::generate_config::NewClusterArgs;
use super::new_files::{FileOwner, PASSWORDS, is_local, new_password};
use crate::startup::patroni;

/// Timeout for one answer of Patroni.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The file with the members of the new store, beside the passwords. So all hosts get the same ones.
const VOTERS_FILE: &str = "members";

/// Writes the configuration of this node. Without a file it is printed, without passwords.
///
/// # Errors
/// If a member does not answer, or this host is not ready. No configuration is written then.
pub async fn run(source: &Path, file: Option<&Path>, options: &NewClusterArgs) -> anyhow::Result<i32> {
    let patroni = PatroniFile::read(source, matriarch_config::process_environment())
        .map_err(|problems| anyhow!("{problems}"))?;
    let node = &patroni.node;
    check_data_dir(node)?;
    let client = RestClient::new(&ClientSettings::for_peers(&node.ctl))?;
    let mut hosts = members(&client, node).await?;
    let first = hosts.first().map(|(name, _)| name.clone()).unwrap_or_default();
    for witness in &options.members {
        ensure!(
            witness.name.starts_with(WITNESS),
            "Patroni names the members itself: give --members only a witness, such as witness=10.0.0.9"
        );
        hosts.push((witness.name.clone(), witness.host.trim_matches(['[', ']']).to_owned()));
    }
    let mut voters = voters(hosts, &patroni.raft_ports);
    let settings = ask(&client, node.name.as_str(), &call_url(&node.restapi.api_url(), "config")).await?;
    let write = |voters: &[StoreVoter], passwords: Option<&Path>| {
        let own = voters.iter().find(|voter| voter.name == node.name.as_str()).map(|own| &own.address.host);
        // On the host itself, its name may stand for a loopback address.
        let binds_all = !own.is_some_and(|host| host.parse::<IpAddr>().is_ok() && is_local(host));
        patroni.write(voters, &settings, passwords, binds_all).map_err(|problems| {
            anyhow!("{problems}\nthe settings of the cluster have an error: correct it with patronictl edit-config")
        })
    };
    let printed = write(&voters, None)?;
    let Some(file) = file.map(std::path::absolute).transpose()? else {
        std::io::stdout().write_all(printed.as_bytes())?;
        return Ok(0);
    };
    ensure!(!file.try_exists()?, "{} was not written: specify a new file", file.display());
    let (owner, passwords) = (FileOwner::of(&file.with_file_name(""))?, file.with_file_name(PASSWORDS));
    if first == node.name.as_str() {
        make_shared_files(&owner, &passwords, &voters)?;
    } else {
        voters = shared_voters(&passwords, &voters, &first)?;
    }
    owner.make(&file, &write(&voters, Some(&passwords))?).with_context(|| file.display().to_string())?;
    eprintln!("{} was written for {} of the cluster {}", file.display(), node.name, node.scope);
    let list: Vec<String> =
        voters.iter().map(|voter| format!("{} at {}", voter.name, voter.address)).collect();
    eprintln!("the embedded store will have these members: {}", list.join(", "));
    if first == node.name.as_str() && voters.len() > 1 {
        eprintln!(
            "on each other member: copy {} there first, then run the same command",
            passwords.display()
        );
        for witness in voters.iter().filter(|voter| options.members.iter().any(|it| it.name == voter.name)) {
            write_witness(&owner, &passwords, &node.scope, witness, &voters)?;
        }
    }
    if voters.len() == 2 {
        eprintln!(
            "warning: with two members, the cluster takes no writes while either host is down: remove this file, and \
             add --members witness=ADDRESS on {first}"
        );
    }
    if patroni.registers_services {
        eprintln!(
            "warning: matriarch does not register services in Consul: define them in Consul's own configuration, with \
             HTTP checks of /primary and /replica"
        );
    }
    if !node.restapi.has_login() {
        let file = passwords.join("restapi");
        eprintln!(
            "REST calls that change something will need the user matriarch, with the password in {}",
            file.display()
        );
    }
    eprintln!(
        "patronictl can pause the cluster for the move, and resume it after a rollback; it cannot read the embedded \
         store, so use matriarchctl instead, which has the same commands"
    );
    eprintln!("next: matriarch check {}", file.display());
    Ok(0)
}

fn check_data_dir(node: &NodeConfig) -> anyhow::Result<()> {
    let paths = settings::paths(node);
    ensure!(
        patroni::has_managed(&paths),
        "{} is not a data directory of Patroni that this user can read: run this on a running member, as the user \
         of Postgres, and in Patroni's working directory if data_dir is relative",
        paths.data_dir.display()
    );
    let store = paths.beside(".raft");
    ensure!(!store.try_exists()?, "{} has the outdated store of an earlier move: remove it", store.display());
    Ok(())
}

/// Asks the Patroni of a member.
async fn ask(client: &RestClient, name: &str, url: &str) -> anyhow::Result<Value> {
    let answer = client.ask("GET", url, None, TIMEOUT).await.map_err(|error| anyhow!("{error}"));
    // A member whose Postgres is down answers /patroni with a document, but not with 200.
    let document =
        answer.and_then(|answer| answer.json().with_context(|| format!("{url} answers {}", answer.code)));
    document
        .map_err(|error| anyhow!("Patroni on {name} does not answer ({error}): start it, and run this again"))
}

/// Returns the name and the host of each member, in the order of the names. All must run, because one that misses the
/// pause could be promoted beside the new leader.
async fn members(client: &RestClient, node: &NodeConfig) -> anyhow::Result<Vec<(String, String)>> {
    let cluster = ask(client, node.name.as_str(), &call_url(&node.restapi.api_url(), "cluster")).await?;
    let text = |document: &Value, key: &str| {
        document.get(key).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let (mut hosts, mut standbys) = (BTreeMap::new(), Vec::new());
    for member in cluster.get("members").and_then(Value::as_array).into_iter().flatten() {
        let (name, url) = (text(member, "name"), text(member, "api_url"));
        let status = ask(client, &name, &url).await?;
        ensure!(
            PeerAnswer::is_from(&status, &node.scope, &NodeName::new(&name)?),
            "another program answers at {url}, the address of {name}: correct its restapi.connect_address"
        );
        let state = text(&status, "state");
        ensure!(state == "running", "Postgres on {name} is {state}: run this again when all members run");
        let streaming = status.get("replication").and_then(Value::as_array).into_iter().flatten();
        standbys.extend(streaming.map(|standby| text(standby, "application_name")));
        let (host, _) = rest_address(&url).with_context(|| format!("{name} has no address"))?;
        hosts.insert(name, host);
    }
    ensure!(
        hosts.contains_key(node.name.as_str()),
        "Patroni does not list {} in the cluster {}: check the file, and run patronictl list",
        node.name,
        node.scope
    );
    for name in standbys.iter().filter(|name| !hosts.contains_key(*name)) {
        eprintln!(
            "warning: {name} streams from this cluster, but is not a member: if its Patroni is down, start it, and run \
             this again"
        );
    }
    Ok(hosts.into_iter().collect())
}

/// Gives each host the usual port, or the next free one if members share a host or Patroni's Raft store has it.
fn voters(hosts: Vec<(String, String)>, taken: &[u16]) -> Vec<StoreVoter> {
    let ([.., (_, usual)], mut voters) = (PORTS, Vec::<StoreVoter>::new());
    for (name, host) in hosts {
        let mut address = Address { host, port: usual };
        while taken.contains(&address.port) || voters.iter().any(|other| other.address == address) {
            address.port += 1;
        }
        voters.push(StoreVoter { name, address });
    }
    voters
}

/// Creates the passwords of the store and of REST, and the list of the members.
fn make_shared_files(owner: &FileOwner, dir: &Path, voters: &[StoreVoter]) -> anyhow::Result<()> {
    owner.make_dir(dir)?;
    for file in ["raft", "restapi"].map(|name| dir.join(name)) {
        if !file.try_exists()? {
            owner.replace(&file, new_password()?.reveal())?;
        }
    }
    owner.make_witness_password(dir)?;
    let lines: Vec<String> = voters.iter().map(|voter| format!("{}={}", voter.name, voter.address)).collect();
    owner.replace(&dir.join(VOTERS_FILE), &lines.join("\n"))
}

/// Returns the members that the `first` one has chosen. They must be the `listed` ones, and witnesses.
fn shared_voters(dir: &Path, listed: &[StoreVoter], first: &str) -> anyhow::Result<Vec<StoreVoter>> {
    let text = match std::fs::read_to_string(dir.join(VOTERS_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!(
                "all members need the same passwords: run this on {first} first, and copy {} here",
                dir.display()
            )
        }
        text => text.with_context(|| dir.display().to_string())?,
    };
    let voter = |line: &str| {
        let (name, address) = line.rsplit_once('=')?;
        Some(StoreVoter { name: name.to_owned(), address: Address::parse(address)? })
    };
    let shared: Vec<StoreVoter> = text.lines().filter_map(voter).collect();
    let is_in = |voter: &StoreVoter, all: &[StoreVoter]| {
        all.iter().any(|other| (&other.name, &other.address.host) == (&voter.name, &voter.address.host))
    };
    let mut members = shared.iter().filter(|voter| !voter.name.starts_with(WITNESS));
    ensure!(
        listed.iter().all(|voter| is_in(voter, &shared)) && members.all(|voter| is_in(voter, listed)),
        "the members have changed since {} was written: remove the new configuration on each host, and begin again \
         on {first}",
        dir.display()
    );
    Ok(shared)
}

/// Writes the configuration of a witness beside that of this node.
fn write_witness(
    owner: &FileOwner,
    passwords: &Path,
    scope: &str,
    witness: &StoreVoter,
    voters: &[StoreVoter],
) -> anyhow::Result<()> {
    let others = voters.iter().filter(|voter| *voter != witness);
    let partners: Vec<String> = others.map(|voter| voter.address.to_string()).collect();
    let raft = json!({
        "self_addr": witness.address.to_string(),
        "bind_addr": format!("*:{}", witness.address.port),
        "partner_addrs": partners,
    });
    let node = NewNode {
        scope: scope.to_owned(),
        name: witness.name.clone(),
        host: witness.address.host.clone(),
        passwords: Some(passwords.to_owned()),
        changes: Some(json!({"raft": raft})),
        is_witness: true,
        ..NewNode::default()
    };
    let file = passwords.with_file_name(format!("{}.yml", witness.name));
    owner
        .replace(&file, node.write(std::iter::empty()).map_err(|problem| anyhow!("{problem}"))?.trim_end())?;
    eprintln!(
        "on {}: install {} as its configuration, and copy only {} there",
        witness.name,
        file.display(),
        passwords.join(matriarch_config::WITNESS_PASSWORD_FILE).display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use super::*;

    fn on(hosts: &[(&str, &str)], taken: &[u16]) -> Vec<StoreVoter> {
        voters(hosts.iter().map(|(name, host)| ((*name).to_owned(), (*host).to_owned())).collect(), taken)
    }

    #[test]
    fn no_port_is_that_of_another_member_or_of_patronis_store() {
        let ports: Vec<u16> =
            on(&[("n1", "a"), ("n2", "a"), ("n3", "b")], &[2222]).iter().map(|it| it.address.port).collect();
        assert_eq!(ports, [2223, 2224, 2223]);
    }

    #[test]
    fn all_hosts_get_the_members_of_the_first_one() {
        let dir = tempfile::tempdir().unwrap();
        let all = on(&[("n1", "fd00::1"), ("n2", "b"), ("witness", "c")], &[]);
        let refusal =
            |listed: &[StoreVoter]| shared_voters(dir.path(), listed, "n1").unwrap_err().to_string();
        assert!(refusal(&all).contains("run this on n1 first"));
        make_shared_files(&FileOwner::default(), dir.path(), &all).unwrap();
        assert_eq!(shared_voters(dir.path(), &all[..2], "n1").unwrap(), all);
        assert!(refusal(&all[..1]).contains("have changed"));
        assert!(refusal(&on(&[("n1", "fd00::1"), ("n2", "b"), ("n3", "d")], &[])).contains("have changed"));
    }
}
