//! Completes the Secrets of the Helm chart, which has no random passwords so that each render is the same
//! (docs/src/design.md#kubernetes).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kube::api::{DynamicObject, Patch, PatchParams};
use matriarch_api::problem::Kind;
use matriarch_config::client_timeout::{ClientTimeout, Route};
use matriarch_config::quoting::url_part;
use matriarch_config::{
    ClusterConfig, MergedSettings, PASSWORD_FILES, Secret, SettingsFile, is_password_hash, parse_password,
    read_role_password,
};
use matriarch_member::password_dir::random;
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::{declared, run_blocking};
use serde_json::{Map, Value, json};

use super::{INTERVAL, Objects, TIMEOUT, attempt};
use crate::background::Background;
use crate::runner::{Outcome, Service};

/// The annotation of a pod with the versions of what it mounts.
const MOUNTED: &str = "matriarch/mounted";
/// Where applications mount the Secret of their database, each in a directory with its name.
const MOUNTS: &str = "/run/secrets";
/// The port of Postgres in the chart.
const POSTGRES_PORT: &str = "5432";
/// How long the pools take to learn a new role or password.
const POOL_DELAY: Duration = Duration::from_secs(2);
/// How often a write is tried. All pods of a new cluster write at the same time, and the first one wins.
const TRIES: usize = 5;

/// The values of a Secret that are text.
type Values = BTreeMap<String, String>;

fn values(secret: &DynamicObject) -> Values {
    let decode = |(key, value): (&String, &Value)| {
        Some((key.clone(), String::from_utf8(BASE64.decode(value.as_str()?).ok()?).ok()?))
    };
    secret.data.get("data").and_then(Value::as_object).into_iter().flatten().filter_map(decode).collect()
}

impl Objects {
    /// Writes these keys, unless the Secret has changed since it was read.
    async fn write_secret(&self, secret: &DynamicObject, new: &Values) -> kube::Result<DynamicObject> {
        // An empty text removes its key.
        let encode = |text: &String| (!text.is_empty()).then(|| BASE64.encode(text));
        let data: Map<_, _> = new.iter().map(|(key, text)| (key.clone(), encode(text).into())).collect();
        let patch = json!({"metadata": {"resourceVersion": secret.metadata.resource_version}, "data": data});
        let name = secret.metadata.name.as_deref().unwrap_or_default();
        self.secrets.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await
    }

    /// Copies the operator's Secret `SET.passwords` into that of the cluster, and adds the `needed` keys that it lacks:
    /// with their present password, or else a random one. Returns the Secret of the cluster.
    ///
    /// Helm and secret managers write the one, and the pods the other, because two writers of a key would conflict.
    async fn add_passwords(
        &self,
        needed: &BTreeMap<String, Option<Secret>>,
    ) -> anyhow::Result<DynamicObject> {
        let given = self.secrets.get_opt(&format!("{}.passwords", self.set)).await?;
        let given = given.as_ref().map(values).unwrap_or_default();
        for (key, password) in &given {
            if let Err(error) = parse_password(password) {
                anyhow::bail!("{key} in the Secret {}.passwords {error}", self.set);
            }
        }
        for _ in 0..TRIES {
            let secret = self.secrets.get(&self.set).await?;
            let (present, mut new) = (values(&secret), given.clone());
            for (key, password) in needed {
                if !present.contains_key(key) && !new.contains_key(key) {
                    let password = password.as_ref().map_or_else(random, |it| Ok(it.reveal().to_owned()))?;
                    new.insert(key.clone(), password);
                }
            }
            new.extend(revoked(&present, needed).filter(|(key, _)| !given.contains_key(key)));
            new.retain(|key, password| present.get(key) != Some(password));
            if new.is_empty() {
                return Ok(secret);
            }
            match self.write_secret(&secret, &new).await {
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                written => return Ok(written?),
            }
        }
        anyhow::bail!("another program keeps changing the Secret {}", self.set)
    }
}

/// Returns new values for the other versions of each role's password, so that `helm rollback` revives none. An earlier
/// version gets the password in use, and a later one goes, so that raising the version makes a new password again.
fn revoked<'a>(
    present: &'a Values,
    needed: &'a BTreeMap<String, Option<Secret>>,
) -> impl Iterator<Item = (String, String)> + 'a {
    let parts = |key: &'a String| {
        let (role, version) = key.strip_prefix("role.")?.rsplit_once('.')?;
        Some((role, version.parse::<u64>().ok()?))
    };
    present.keys().filter(|key| !needed.contains_key(*key)).filter_map(move |key| {
        let (role, version) = parts(key)?;
        let in_use = needed.keys().filter_map(|key| Some((parts(key).filter(|it| it.0 == role)?.1, key)));
        // With two versions, the change from one to the other is not complete.
        let [(current, current_key)] = Vec::from_iter(in_use)[..] else { return None };
        Some((key.clone(), if version < current { present.get(current_key)?.clone() } else { String::new() }))
    })
}

/// Returns the content of the cluster's Secret for a new pod. The first pod adds random passwords to it.
///
/// # Errors
/// If the Secret does not exist, or the API server refuses or does not answer.
pub async fn first_passwords(set: &str) -> anyhow::Result<Values> {
    let wanted = PASSWORD_FILES.map(|(_, name)| (name.to_owned(), None)).into();
    let secret = tokio::time::timeout(TIMEOUT, Objects::new(set)?.add_passwords(&wanted)).await;
    Ok(values(&secret.context("the API server does not answer")??))
}

/// Runs as long as the daemon.
pub(crate) struct Secrets {
    set: String,
    connection: Option<Objects>,
    /// The versions of the objects that the kubelet was last told to mount.
    mounted: String,
    known: Values,
}

impl Secrets {
    pub const fn new(set: String) -> Self {
        Self { set, connection: None, mounted: String::new(), known: Values::new() }
    }
}

impl Service for Secrets {
    const NAME: ServiceName = ServiceName::KubernetesSecrets;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let Self { set, connection, mounted, known } = self;
        let update = async {
            let objects = connection.take().map_or_else(|| Objects::new(set), Ok)?;
            let (settings, leads) = (background.settings(), background.status().lease.is_some());
            let secret = if leads {
                let (owned, known) = (settings.clone(), known.clone());
                objects.add_passwords(&run_blocking(move || Ok(needed_keys(&owned, &known))).await?).await?
            } else {
                objects.secrets.get(set).await?
            };
            let present = values(&secret);
            let role_of = |key: &str| key.rsplit_once('.').map(|(role, _)| role.to_owned());
            // A version that was removed beside another one is revoked, not lost.
            known.retain(|key, _| {
                role_of(key).is_none() || present.keys().all(|it| role_of(it) != role_of(key))
            });
            known.extend(present);
            let map = objects.config_maps.get(&format!("{set}-settings")).await?;
            let versions = [secret, map].map(|it| it.metadata.resource_version.unwrap_or_default()).join(" ");
            // The kubelet updates the mounts of a pod once a minute, or when the pod changes.
            if versions != *mounted {
                let patch = Patch::Merge(json!({"metadata": {"annotations": {MOUNTED: versions}}}));
                objects.pods.patch(settings.node.name.as_str(), &PatchParams::default(), &patch).await?;
                *mounted = versions;
            }
            if leads {
                publish_logins(background, &objects).await?;
            }
            *connection = Some(objects);
            Ok(())
        };
        attempt(&background.problems, Kind::UpdateSecrets, update).await;
        Ok(INTERVAL)
    }
}

/// Returns the key of the cluster's Secret that is mounted as this file.
fn key_of(settings: &Settings, file: &Path) -> Option<String> {
    let dir = settings.node.matriarch.password_dir.as_deref()?;
    (file.parent()? == dir).then_some(file.file_name()?.to_str()?.to_owned())
}

/// Returns the keys that the cluster's Secret needs. If it was emptied or replaced, the passwords stay as they are:
/// those in use, and those that it is `known` to have had. Blocking.
fn needed_keys(settings: &Settings, known: &Values) -> BTreeMap<String, Option<Secret>> {
    let node = &settings.node;
    let own = |section| Some(node.keyring.passwords.get(section)?.value.clone());
    let mut keys: BTreeMap<_, _> =
        PASSWORD_FILES.map(|(section, name)| (name.to_owned(), own(section))).into();
    // The file is not applied before the passwords of its roles exist.
    let mut roles = Vec::from_iter(settings.postgres.declared.roles.values().cloned());
    if let Some(Ok(file)) = node.matriarch.settings_file.as_deref().map(SettingsFile::read) {
        let cluster = ClusterConfig::from_document(&file.settings).0;
        roles.extend(
            MergedSettings::of(node, &cluster, settings.version / 10_000).declared.roles.into_values(),
        );
    }
    for key in roles.iter().filter_map(|role| key_of(settings, role.password_file.as_ref()?)) {
        let password = known.get(&key).cloned().map(Secret::new);
        keys.entry(key).or_insert(password);
    }
    keys
}

/// Returns the options of a URI. With the name of a Secret that has `ca.crt`, the driver verifies the server.
fn uri_options(route: Route, secret_name: Option<&str>) -> String {
    let tls = secret_name.map(|name| format!("sslmode=verify-full&sslrootcert={MOUNTS}/{name}/ca.crt"));
    let others = ClientTimeout::default_for(route).libpq_options(route);
    let others = others.iter().map(|(name, value)| format!("{name}={value}"));
    tls.into_iter().chain(others).collect::<Vec<_>>().join("&")
}

/// The Secret of a database that lacks its present login.
pub(super) struct OutdatedLogin {
    pub database: String,
    role: String,
    secret: DynamicObject,
    password: Secret,
    new: Values,
}

/// Returns the Secrets of the chart's databases that lack the password, the URI or the CA certificate.
pub(super) async fn outdated_logins(
    settings: &Settings,
    objects: &Objects,
) -> anyhow::Result<Vec<OutdatedLogin>> {
    let (declarations, mut outdated) = (&settings.postgres.declared, Vec::new());
    for (database, declared) in &declarations.databases {
        let Some(role) = &declared.owner else { continue };
        let Some(file) = declarations.roles.get(role).and_then(|it| it.password_file.as_ref()) else {
            continue;
        };
        let secret_name = format!("{}-{}", objects.set, database.replace('_', "-"));
        let secret = match objects.secrets.get(&secret_name).await {
            // The chart has not declared this database.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => continue,
            found => found?,
        };
        let files: [PathBuf; 2] = [file.clone(), settings.node.keyring.root_file()];
        let read = move || Ok((read_role_password(&files[0]).ok(), std::fs::read_to_string(&files[1]).ok()));
        let ((password, root), present) = (run_blocking(read).await?, values(&secret));
        // No URI can be made from a hash.
        let Some(password) = password.filter(|password| !is_password_hash(password)) else { continue };
        let (Some(host), Some(port)) = (present.get("host"), present.get("port")) else { continue };
        let [user, hidden, name] = [role, password.reveal(), database].map(url_part);
        let route = if port == POSTGRES_PORT { Route::Direct } else { Route::Pool };
        let options = uri_options(route, root.is_some().then_some(secret_name.as_str()));
        let uri = format!(
            "postgresql://{user}:{hidden}@{host}.{}.svc:{port}/{name}?{options}",
            super::namespace()?
        );
        let mut new =
            Values::from([("password".to_owned(), password.reveal().to_owned()), ("uri".to_owned(), uri)]);
        new.extend(root.map(|root| ("ca.crt".to_owned(), root)));
        if new.iter().any(|(key, value)| present.get(key) != Some(value)) {
            outdated.push(OutdatedLogin {
                database: database.clone(),
                role: role.clone(),
                secret,
                password,
                new,
            });
        }
    }
    Ok(outdated)
}

/// Completes the Secret of each database, once its login works.
async fn publish_logins(background: &Background, objects: &Objects) -> anyhow::Result<()> {
    for OutdatedLogin { database, role, secret, password, new } in
        outdated_logins(&background.settings(), objects).await?
    {
        let Some(session) = background.session().await else { return Ok(()) };
        let is_set =
            StoredPassword::read(&session, &role).await?.is_some_and(|stored| stored.is(password.reveal()));
        let works = is_set && declared::owner(&session, &database).await? == Some(role);
        drop(session);
        if works {
            tokio::time::sleep(POOL_DELAY).await;
            objects.write_secret(&secret, &new).await?;
            // One in each round, so that the round keeps its time limit.
            return Ok(());
        }
    }
    Ok(())
}
