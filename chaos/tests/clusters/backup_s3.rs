//! Tests backups in S3 over TLS, with pgBackRest and with Barman. SeaweedFS is the storage. Debian does
//! not have it, so the tests cannot install its program `weed`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Child;

use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::process::{self, Launch};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, Spec, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::backup_repositories::{has_own_backup, refusal, start_from};
use crate::backups::{
    LEAP_DAY, TIMEOUT, directory, done, has_backup, in_copy, moment, prepare, refused, restored, shell,
    size_of_run, start_with,
};
use crate::requirements::require;

const ORDERS: &str = "select count(*) from orders";
const KEYS: &str = "repo1-s3-key=KEY\nrepo1-s3-key-secret=SECRET\n";

/// SeaweedFS with the bucket `backups`, on an address of the cluster's network.
struct S3Server {
    program: PathBuf,
    dir: PathBuf,
    host: String,
    /// The first of four ports. SeaweedFS also listens on 127.0.0.1, so each cluster has its own.
    port: u16,
    child: Option<Child>,
}

impl S3Server {
    /// Prepares a cluster of one node and starts the storage.
    async fn with_cluster() -> (Cluster, Self) {
        let advice = "weed is missing: put SeaweedFS into PATH, for example from conda-forge";
        let program = require("weed", packages::find("weed").ok_or(advice));
        let (cluster, _) = prepare(Spec::generated(1)).await;
        let (dir, host) = (directory(&cluster, "s3"), cluster.net().address(200).to_string());
        // pgBackRest 2.45 compares the address only with the names in the certificate.
        let mut params = rcgen::CertificateParams::new([host.clone()]).unwrap();
        params.subject_alt_names.push(rcgen::SanType::DnsName(host.clone().try_into().unwrap()));
        let key = rcgen::KeyPair::generate().unwrap();
        let port = 12_000 + 4 * u16::from(cluster.net().third());
        let server = Self { program, dir, host, port, child: None };
        server.write("cert.pem", &params.self_signed(&key).unwrap().pem());
        server.write("key.pem", &key.serialize_pem());
        let user = json!({"name": "a", "credentials": [{"accessKey": "KEY", "secretKey": "SECRET"}], "actions": ["Admin"]});
        server.write("users.json", &json!({"identities": [user]}).to_string());
        let server = server.start().await;
        server.create_bucket().await;
        (cluster, server)
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let file = self.dir.join(name);
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        RunAs::choose().unwrap().own(&file).unwrap();
        file
    }

    async fn start(mut self) -> Self {
        let (host, [s3, master, filer, volume]) = (&self.host, [0, 1, 2, 3].map(|step| self.port + step));
        let line = format!(
            "server -dir=. -ip={host} -ip.bind={host} -master.volumeSizeLimitMB=256 -volume.max=40 -master.peers=none \
             -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock -s3.port.iceberg=0 -s3.config=users.json \
             -s3.port={s3} -master.port={master} -filer.port={filer} -volume.port={volume} \
             -s3.cert.file=cert.pem -s3.key.file=key.pem"
        );
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (log, user) = (self.dir.join("log"), RunAs::choose().unwrap());
        let start =
            Launch { program: &self.program, args: &args, env: &[], dir: &self.dir, log: &log, user: &user };
        self.child = Some(process::spawn(&start).unwrap());
        let listens = async || Ok(tokio::net::TcpStream::connect((host.as_str(), s3)).await.ok());
        until(TIMEOUT, "SeaweedFS", listens).await.unwrap();
        self
    }

    async fn create_bucket(&self) {
        let script = "echo s3.bucket.create -name backups | \"$0\" shell -master=\"$1\" -filer=\"$2\"";
        let mut command = std::process::Command::new("sh");
        command
            .args(["-c", script])
            .arg(&self.program)
            .args([1, 2].map(|step| format!("{}:{}", self.host, self.port + step)))
            .env("HOME", &self.dir);
        process::run(command, TIMEOUT).await.unwrap();
        // SeaweedFS listens before it can store an object, and pgBackRest waits a minute for each answer.
        self.request("PUT", "backups/first", "-f -m 5 --retry 20 --retry-delay 1 --retry-all-errors -d 1");
    }

    /// Sends a request to the storage, as a client with the keys of the cluster.
    fn request(&self, method: &str, path: &str, options: &str) -> String {
        let login =
            "--aws-sigv4 aws:amz:eu-central-1:s3 -u KEY:SECRET -H x-amz-content-sha256:UNSIGNED-PAYLOAD";
        let url = format!("https://{}:{}/{path}", self.host, self.port);
        shell(&self.dir, &format!("curl -sS --cacert cert.pem {login} -X {method} {options} '{url}'"))
    }

    /// Returns the options with which pgBackRest reaches the storage.
    fn options(&self) -> [(&str, String); 4] {
        [
            ("repo1-s3-endpoint", format!("{}:{}", self.host, self.port)),
            ("repo1-s3-region", "eu-central-1".to_owned()),
            ("repo1-s3-uri-style", "path".to_owned()),
            ("repo1-storage-ca-file", self.dir.join("cert.pem").display().to_string()),
        ]
    }

    /// Returns the settings of the page about backups, for this storage.
    fn settings(&self) -> Value {
        let mut settings = from_book("## With S3");
        settings["backup"]["credentials_file"] = json!(self.write("keys", KEYS));
        settings["backup"]["options"]["compress-type"] = json!("lz4");
        // A few objects in place of a thousand, which take minutes beside the other tests.
        settings["backup"]["options"]["repo1-bundle"] = json!("y");
        for (name, value) in self.options() {
            settings["backup"]["options"][name] = json!(value);
        }
        settings
    }

    fn signal(&self, signal: Signal) {
        process::signal(self.child.as_ref().unwrap().id().cast_signed(), signal);
    }

    fn kill(&mut self) {
        let mut child = self.child.take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

/// Returns the first YAML block after this title of the page about backups, without the work of each night.
fn from_book(title: &str) -> Value {
    let page = include_str!("../../../docs/src/operate/backups.md");
    let block =
        page.split(title).nth(1).unwrap().split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    let mut settings: Value = serde_saphyr::from_str(&block.replace("BUCKET", "backups")).unwrap();
    for schedule in ["schedule", "verify_schedule"] {
        settings["backup"][schedule] = json!(LEAP_DAY);
    }
    settings
}

/// Each work fails with a clear cause while the key is wrong, and while the storage hangs or is away.
/// The cluster takes writes meanwhile, and they are all in the repository afterwards.
#[tokio::test]
#[cfg_attr(skip = "weed", ignore = "MATRIARCH_SKIP")]
async fn backups_in_s3_outlive_the_faults_of_the_storage() {
    let (cluster, mut storage) = S3Server::with_cluster().await;
    let mut settings = storage.settings();
    settings["drill"] = json!({"enabled": false, "amcheck": false, "checksums": ["orders"]});
    start_with(&cluster, &settings).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    let conf = matriarch_config::pgbackrest_file(&leader.data());
    assert_eq!(std::fs::metadata(conf).unwrap().permissions().mode() & 0o777, 0o600);
    leader.sql("create table orders as select 1 as id").await.unwrap();

    let works = [&["backup", "run"][..], &["backup", "drill"], &["restore", "--to", "latest"]];
    storage.write("keys", &KEYS.replace("=SECRET", "=WRONG"));
    for work in works {
        let text = refused(&cluster, work, "403").await;
        assert!(!text.contains("WRONG"), "{text}");
    }
    storage.write("keys", KEYS);
    leader.sql("insert into orders values (2)").await.unwrap();

    // A slow storage: it does not answer for three seconds of each backup, drill and restore.
    for work in works {
        storage.signal(Signal::STOP);
        tokio::join!(done(&cluster, work), async {
            leader.sql("insert into orders select 3 from pg_sleep(3)").await.unwrap();
            storage.signal(Signal::CONT);
        });
    }
    done(&cluster, &["backup", "discard"]).await;

    storage.kill();
    // pgBackRest tries for a minute each time. All three begin with the catalogue.
    for work in works.into_iter().take(size_of_run("MATRIARCH_BACKUP_OUTAGES", 1) as usize) {
        refused(&cluster, work, "cannot be reached").await;
    }
    leader.sql("insert into orders values (4)").await.unwrap();
    let _storage = storage.start().await;
    assert_eq!(restored(&cluster, &["--to", "latest"], ORDERS).await, "6");
    done(&cluster, &["backup", "verify"]).await;
}

/// Backups, expiry and restores work in a bucket that keeps each version for 7 days. Then someone with the keys
/// overwrites and deletes the objects, and the hosts are lost.
#[tokio::test]
#[cfg_attr(skip = "weed", ignore = "MATRIARCH_SKIP")]
async fn a_bucket_with_object_lock_outlives_its_deletion() {
    let (cluster, storage) = S3Server::with_cluster().await;
    storage.request("PUT", "locked", "-f -H x-amz-bucket-object-lock-enabled:true");
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
        <Mode>COMPLIANCE</Mode><Days>7</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    storage.request("PUT", "locked?object-lock=", &format!("-f -H content-type:text/xml -d '{rule}'"));
    let mut settings = storage.settings();
    settings["backup"]["repository"] = json!("s3://locked/all");
    settings["backup"]["options"]["repo1-retention-full"] = json!(1);
    start_with(&cluster, &settings).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    done(&cluster, &["backup", "run"]).await;
    assert_eq!(has_backup(&cluster, leader).await["backups"].as_array().unwrap().len(), 1);
    leader.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    assert_eq!(restored(&cluster, &["--to", "latest"], ORDERS).await, "42");
    let now =
        "select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS+00') from pg_sleep(1)";
    let before = leader.cell(now).await.unwrap();
    leader.cell(now).await.unwrap();
    leader.kill();

    let text_of = |xml: &str, tag: &str| -> Vec<String> {
        let parts = xml.split(&format!("<{tag}>")).map(str::to_owned).collect::<Vec<_>>();
        parts[1..].iter().map(|part| part.split('<').next().unwrap().to_owned()).collect()
    };
    let version = &text_of(
        &storage.request("GET", "locked?prefix=all%2Fbackup%2Fdemo%2Fbackup.info&versions=", ""),
        "VersionId",
    )[0];
    let answer =
        storage.request("DELETE", &format!("locked/all/backup/demo/backup.info?versionId={version}"), "");
    assert!(answer.contains("AccessDenied"), "the lock holds: {answer}");
    for key in text_of(&storage.request("GET", "locked?list-type=2", "-f"), "Key") {
        storage.request("PUT", &format!("locked/{key}"), "-f -H content-type:text/plain -d ransom");
        storage.request("DELETE", &format!("locked/{key}"), "-f");
    }

    let options = storage.options().map(|(name, value)| format!("{name}={value}\n")).concat();
    let keys = format!("--credentials-file={}", storage.write("all", &(options + KEYS)).display());
    let (repository, time) = ("s3://locked/all".as_ref(), format!("--repository-time={before}"));
    let refusal = |more: &[&str]| refusal(&cluster, repository, more);
    let why = refusal(&["--scope=demo", &keys]);
    assert!(why.contains("--repository-time"), "{why}");
    if shell(cluster.dir(), "pgbackrest version").as_str() < "pgBackRest 2.54" {
        let why = refusal(&["--scope=demo", &keys, &time]);
        return assert!(why.contains("needs pgBackRest 2.54"), "{why}");
    }
    let new = Cluster::prepare(Spec::generated(2)).await.unwrap();
    start_from(&new, repository, &[&keys, &time]).await;
    assert_eq!(new.leader().await.unwrap().cell(ORDERS).await.unwrap(), "42");
    has_own_backup(&new).await;
    assert_eq!(restored(&new, &["--to", "latest"], ORDERS).await, "42");
}

/// Barman works through the commands that the book shows. Each of its runs is costly, so
/// [`crate::backup_settings::use_commands`] has cheaper ones for drills and `restore --accept`.
#[tokio::test]
#[cfg_attr(skip = "weed", ignore = "MATRIARCH_SKIP")]
async fn barman_works_through_commands() {
    let (cluster, storage) = S3Server::with_cluster().await;
    packages::get("barman-cloud-backup", RequiredProgram::Barman).unwrap();
    packages::get("jq", RequiredProgram::Jq).unwrap();
    let (host, port, authority) = (&storage.host, storage.port, storage.dir.join("cert.pem"));
    let keys = format!(
        "AWS_ACCESS_KEY_ID=KEY\nAWS_SECRET_ACCESS_KEY=SECRET\nAWS_EC2_METADATA_DISABLED=true\n\
         S3=--endpoint-url=https://{host}:{port}\nAWS_CA_BUNDLE={}\n",
        authority.display()
    );
    let mut settings = from_book("## With Barman or WAL-G");
    settings["backup"]["credentials_file"] = json!(storage.write("keys", &keys));
    start_with(&cluster, &settings).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    leader.sql("create table orders as select generate_series(1, 42) as id").await.unwrap();
    let before = moment(leader).await;
    leader.sql("drop table orders").await.unwrap();
    assert_eq!(in_copy(&done(&cluster, &["restore", "--to", &before]).await, ORDERS), "42");
}
