//! Runs every command of `matriarchctl store` as every kind of caller, with real members of the
//! embedded store. The result is a table in the book.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use matriarch_config::Secret;
use matriarch_dcs::{Moment, StoreError};

use crate::ctl_fixture::{CONFIG, CtlRun, NODE1, finish};
use crate::fixture::{RestFixture, later, primary, settings};
use crate::store_fixture::members::{self, RaftMembers};

/// The secret of the cluster's members.
const SECRET: &str = "of the members";
const OLD: &str = "the password before it was changed";
const NEW: &str = "the password after it was changed";

/// Each command with its arguments, and a text that it prints only if the caller was let in. `HOST`
/// is the address of the store's only voter, which cannot be removed. `FILE` is a backup.
const COMMANDS: [(&str, &[&str], &str); 6] = [
    ("members", &[], "Embedded store"),
    ("add", &["127.0.0.1:1"], "may join"),
    ("remove", &["HOST", "--force"], "it is the last voter"),
    ("dump", &[], "matriarch store dump"),
    ("load", &["FILE", "--force"], "holds the leader lease in this store"),
    ("new-secret", &[], "have a new secret"),
];

/// What the program prints if the caller was not let in.
const REFUSALS: [&str; 5] = [
    "raft.password",
    "the certificates do not match",
    "was removed from the embedded store",
    "cannot be read",
    "the records were not written",
];

/// A store with one member, and the REST server of that member.
struct StoreWithRest {
    members: RaftMembers,
    served: RestFixture,
    dir: tempfile::TempDir,
}

impl StoreWithRest {
    async fn new(members: RaftMembers) -> Self {
        let store = Self {
            members,
            served: RestFixture::new(settings(), primary(later())),
            dir: tempfile::tempdir().unwrap(),
        };
        let node = NODE1.replace("127.0.0.1:9", &store.served.address.to_string());
        for (key, value) in [
            ("config", CONFIG),
            ("initialize", "7710145069470500063"),
            ("leader", "node1"),
            ("members/node1", &node),
            ("matriarch/secret", SECRET),
        ] {
            store.put(key, value).await;
        }
        store
    }

    /// Writes a record as soon as the store has a leader.
    async fn put(&self, key: &str, value: &str) {
        let end = Moment::now() + crate::store_fixture::TIMEOUT;
        loop {
            match self.members.get(0).put(&format!("/service/batman/{key}"), value).await {
                Err(StoreError::Unknown(_) | StoreError::Unreachable(_)) if Moment::now() < end => {}
                done => return done.unwrap(),
            }
        }
    }

    /// A file of matriarchctl with these lines in the section `raft`.
    fn file(&self, lines: &str) -> PathBuf {
        let path = self.dir.path().join(format!("{}.yml", Moment::now().0));
        let host = self.members.address(0);
        std::fs::write(&path, format!("scope: batman\nraft:\n  partner_addrs: ['{host}']\n{lines}")).unwrap();
        path
    }

    fn command(&self, file: &Path, user: Option<&str>, command: &str, arguments: &[&str]) -> Command {
        let (host, backup) = (self.members.address(0).to_string(), self.dir.path().join("backup"));
        let argument = |text: &&str| match *text {
            "HOST" => host.clone(),
            "FILE" => backup.to_str().unwrap().to_owned(),
            text => text.to_owned(),
        };
        let mut program = Command::new(env!("CARGO_BIN_EXE_matriarchctl"));
        program.env_clear().env("HOME", self.dir.path()).env("MATRIARCHCTL_PASSWORD", "pw");
        program.arg("-c").arg(file).args(user.map(|name| format!("--user={name}")));
        program.args(["store", command]).args(arguments.iter().map(argument));
        program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        program
    }

    /// Writes a backup for `store load`.
    fn back_up(&self, raft: &str) {
        let done = finish(self.command(&self.file(raft), None, "dump", &[]), "");
        assert_eq!(done.code, 0, "{done:?}");
        std::fs::write(self.dir.path().join("backup"), done.out).unwrap();
    }

    /// Runs all commands. Returns the row of the table.
    async fn row(&self, says: &str, raft: &str, user: Option<&str>) -> String {
        let file = self.file(raft);
        let [others @ .., new_secret] =
            COMMANDS.map(|(name, arguments, _)| self.command(&file, user, name, arguments));
        // A refused command waits for some seconds. The last one changes what the others need.
        let running = others.map(|command| std::thread::spawn(move || finish(command, "")));
        let mut results: Vec<CtlRun> = running.into_iter().map(|thread| thread.join().unwrap()).collect();
        results.push(finish(new_secret, ""));
        self.put("matriarch/secret", SECRET).await;
        let mut row = format!("| {says} |");
        for ((command, _, proof), done) in COMMANDS.iter().zip(results) {
            let may = done.out.contains(proof) || done.err.contains(proof);
            let refused = REFUSALS.iter().any(|text| done.err.contains(text));
            assert!(may != refused, "{says}: store {command}: {done:?}");
            row += if may { " yes |" } else { " no |" };
        }
        row + "\n"
    }
}

fn password(text: &str) -> String {
    format!("  password: {text}\n")
}

/// A store with a password. Its second member is removed, and then the password is changed.
async fn with_password() -> String {
    let mut members = RaftMembers::new(2);
    for config in &mut members.configs {
        config.scope = Some("batman".to_owned());
        config.password = Some(Secret::new(OLD.to_owned()));
    }
    (0..2).for_each(|member| members.start(member));
    let mut store = StoreWithRest::new(members).await;
    let (gone, dcs) = (store.members.address(1), store.members.dcs(0));
    let end = Moment::now() + crate::store_fixture::TIMEOUT;
    while dcs.store_members().await.map_or(2, |all| all.len()) > 1 {
        // The answer is lost if the member that answers is removed.
        let removed = dcs.remove_store_member(&gone.to_string(), false).await;
        assert!(Moment::now() < end, "{removed:?}");
    }
    store.members.crash(1).await;
    let of_gone = format!("  self_addr: '{gone}'\n  data_dir: /nowhere\n");
    store.back_up(&password(OLD));

    let removed = format!("{of_gone}{}", password(OLD));
    let mut rows = store.row("a removed member, with its old file", &removed, None).await;
    rows += &store.row("a person who knows the old password", &password(OLD), None).await;
    store.members.configs[0].password = Some(Secret::new(NEW.to_owned()));
    store.members.get(0).reload(&store.members.configs[0]).unwrap();
    rows += &store.row("the same, after the password was changed", &password(OLD), None).await;
    rows += &store.row("anonymous, and each other user of the host", "", None).await;
    rows += &store.row("a user of `matriarch.users` without the password", "", Some("bob")).await;
    rows += &store.row("the password of the store", &password(NEW), None).await;
    // The store knows no users.
    rows + &store.row("the same, with any role in `matriarch.users`", &password(NEW), Some("eve")).await
}

/// A store with certificates, and without a password.
async fn with_certificates() -> String {
    let (authority, mut members) = (members::authority(), RaftMembers::new(1));
    let host = members.address(0).host;
    members.configs[0].scope = Some("batman".to_owned());
    members.configs[0].password = None;
    members.configs[0].tls = Some(members::tls(members.dir(), "m0", &host, &authority));
    members.start(0);
    let store = StoreWithRest::new(members).await;
    let files = |name: &str, host: &str, by: &_| {
        let tls = members::tls(store.dir.path(), name, host, by);
        let ours = &store.members.configs[0].tls.as_ref().unwrap().cacert;
        format!(
            "  cacert: {}\n  cert: {}\n  key: {}\n",
            ours.display(),
            tls.cert.display(),
            tls.key.display()
        )
    };
    let webshop = files("webshop", "webshop.example", &authority);
    store.back_up(&webshop);
    let stranger = files("stranger", "stranger.example", &members::authority());
    store.row("no password is set; no certificate", "", None).await
        + &store.row("no password is set; a certificate of another authority", &stranger, None).await
        + &store.row("no password is set; any certificate of `raft.cacert`", &webshop, None).await
}

/// Returns the commands that the program knows.
fn commands() -> Vec<String> {
    let help = Command::new(env!("CARGO_BIN_EXE_matriarchctl")).args(["store", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let list = help.split_once("Commands:\n").unwrap().1;
    let lines = list.lines().take_while(|line| !line.is_empty());
    // Further lines of a description have a deeper indentation.
    let names = lines.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    names
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn the_table_of_store_commands_is_up_to_date() {
    assert_eq!(commands(), COMMANDS.map(|(command, ..)| command));
    let heads = COMMANDS.map(|(command, ..)| format!("`{command}`"));
    let mut page = "# Store permissions\n\n\
        <!-- generated by coordinator/daemon/tests/ctl/store_callers.rs; run the tests with MATRIARCH_BLESS=1 to rewrite -->\n\n\
        These are the commands of `matriarchctl store`, with the embedded store. Who can change its records can run commands on\n\
        every host ([why](../operate/security.md#who-may-write-to-the-store)). With etcd, its own users decide.\n\n"
        .to_owned();
    page += &format!("| who calls | {} |\n|---|{}\n", heads.join(" | "), "---|".repeat(COMMANDS.len()));
    page += &with_password().await;
    page += &with_certificates().await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/src/reference/store-callers.md");
    if std::env::var_os("MATRIARCH_BLESS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == page, "{} is old: run the tests with MATRIARCH_BLESS=1\n{page}", path.display());
}
