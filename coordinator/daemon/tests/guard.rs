//! Tests the installed guard: it refuses `rm` and `mv` on a node's data, shows the daemon's role in
//! the prompt, and forbids changes with Landlock.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a panic is a failed test")]

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use matriarch_api::tls::ServerFiles;
use matriarch_dcs::Moment;

const GUARD: &str = env!("CARGO_BIN_EXE_matriarch-guard");
const BIN: &str = "usr/local/lib/matriarch/guard/bin";

/// A host with the guard installed in a root directory. The node has a quarantine, a tablespace,
/// and WAL in another directory.
struct GuardedHost {
    dir: tempfile::TempDir,
}

impl GuardedHost {
    fn new(rest: SocketAddr) -> Self {
        let host = Self { dir: tempfile::tempdir().unwrap() };
        for folder in
            ["root", "db/pg/pg_tblspc", "db/pg/global", "db/pg.quarantine/one", "space", "wal", "other"]
        {
            fs::create_dir_all(host.path(folder)).unwrap();
        }
        for file in
            ["db/pg/PG_VERSION", "space/rows", "wal/segment", "db/pg.quarantine/one/ticket", "other/plain"]
        {
            fs::write(host.path(file), "kept").unwrap();
        }
        symlink(host.path("space"), host.path("db/pg/pg_tblspc/16400")).unwrap();
        symlink(host.path("wal"), host.path("db/pg/pg_wal")).unwrap();
        let config = format!(
            "scope: orders\nname: n1\netcd: {{hosts: ['127.0.0.1:1']}}\nrestapi: {{listen: '{rest}', connect_address: '{rest}'}}\n\
             postgresql: {{listen: '127.0.0.1:2', connect_address: '127.0.0.1:2', data_dir: '{}', \
             authentication: {{superuser: {{username: p, password: p}}, replication: {{username: r, password: r}}}}}}\n",
            host.path("db/pg").display()
        );
        fs::write(host.path("node.yml"), config).unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn guard(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(GUARD);
        command.args(arguments).arg("--root").arg(self.path("root"));
        command.output().unwrap()
    }

    /// Installs the guard with a strict umask. All users must still be able to read it.
    fn install(&self) {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "umask 077; exec \"$@\"", "sh", GUARD, "install"]).arg(self.path("node.yml"));
        let done = command.arg("--root").arg(self.path("root")).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        let closed =
            Command::new("find").arg(self.path("root/usr")).args(["!", "-perm", "-o=r"]).output().unwrap();
        assert!(closed.status.success() && closed.stdout.is_empty(), "{closed:?}");
    }

    /// Runs a command in `db` as in a guarded shell.
    fn tool(&self, line: &str) -> Output {
        let path = format!("{}:/usr/bin:/bin", self.path("root").join(BIN).display());
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(self.path("db")).env("PATH", path).env("D", self.dir.path());
        command.stdin(Stdio::null()).output().unwrap()
    }

    fn all_kept(&self) {
        for file in [
            "db/pg/PG_VERSION",
            "db/pg/pg_tblspc/16400/rows",
            "db/pg/pg_wal/segment",
            "db/pg.quarantine/one/ticket",
        ] {
            assert_eq!(fs::read_to_string(self.path(file)).unwrap(), "kept", "{file}");
        }
    }
}

/// A server that answers every request with this body.
fn daemon(body: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let _ = stream.read(&mut [0; 1024]);
            let _ = write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        }
    });
    address
}

fn closed_port() -> SocketAddr {
    "127.0.0.1:1".parse().unwrap()
}

#[test]
fn commands_that_touch_the_data_directory_are_refused() {
    let host = GuardedHost::new(closed_port());
    host.install();
    symlink(host.path("db"), host.path("other/way")).unwrap();
    let lines = [
        "rm -rf pg",
        "rm -rf \"$D/db/pg\"",
        "rm -rf pg/",
        "rm -rf ../db/pg/../pg",
        "rm -rf -- pg",
        "rm pg/PG_VERSION",
        "rm -rf pg/*",
        "rm -rf ..",
        "rm -rf \"$D\"",
        "rm -rf ../other/way/pg",
        "rm -rf pg.quarantine",
        "rm -rf ../space",
        "rm ../wal/segment",
        "rm nothing -rf pg",
        "cd pg && rm -rf global",
        "cd pg && rm -rf ./",
        "mv pg pg.old",
        "mv ../space ../gone",
        "mv -t ../other pg",
        "mv --target-directory=../other pg",
        "mv -ft../other pg",
        "mv -S x -t ../other pg",
        "mv ../other/plain pg/PG_VERSION",
        "mv ../other/plain pg/",
        "mv -t pg ../other/plain",
        "mv ../other ../db/pg",
        "mv \"$D/db\" \"$D/bd\"",
    ];
    for line in lines {
        let done = host.tool(line);
        let said = String::from_utf8_lossy(&done.stderr);
        assert_eq!(done.status.code(), Some(1), "{line}: {said}");
        assert!(said.contains("refused") && said.contains("matriarchctl "), "{line}: {said}");
        host.all_kept();
    }
}

#[test]
fn other_commands_run_the_real_tool() {
    let host = GuardedHost::new(closed_port());
    host.install();
    symlink(host.path("db/pg"), host.path("other/link")).unwrap();
    let lines = [
        ("rm ../other/link", 0),
        ("rm ../other/absent", 1),
        ("rm -f ../other/absent", 0),
        ("touch -- '../other/-rf' && cd ../other && rm -- -rf && test ! -e ./-rf", 0),
        ("echo y | rm -i ../other/plain && test ! -e ../other/plain", 0),
        ("touch ../other/x && mv ../other/x \"$D\" && test -e \"$D/x\"", 0),
        ("touch ../other/y && mv -t \"$D\" ../other/y && test -e \"$D/y\"", 0),
    ];
    for (line, code) in lines {
        let done = host.tool(line);
        assert_eq!(done.status.code(), Some(code), "{line}: {}", String::from_utf8_lossy(&done.stderr));
    }
    host.all_kept();
}

#[test]
fn the_prompt_shows_the_reported_role_or_unknown() {
    let says = |role: &str, name: &str| {
        let body = format!("{{\"role\":\"{role}\",\"name\":\"{name}\",\"scope\":\"orders\"}}");
        shown(daemon(body))
    };
    // On a busy machine the answer may be too late, and the prompt shows UNKNOWN. So try again.
    let knows = |role: &str| {
        (0..20).map(|_| says(role, "n1")).find(|said| !said.contains("UNKNOWN")).unwrap_or_default()
    };
    let primary = knows("primary");
    assert!(primary.contains("PRIMARY") && primary.contains(";41m"), "{primary:?}");
    let replica = knows("replica");
    assert!(replica.contains("REPLICA") && replica.contains(";44m"), "{replica:?}");
    for unknown in
        [says("unknown", "n1"), says("primary", "n2"), shown(daemon("{".to_owned())), shown(closed_port())]
    {
        assert!(unknown.contains("UNKNOWN") && unknown.contains(";43m"), "{unknown:?}");
    }
}

/// The same as `daemon`, over TLS. Returns its address and the file with its certificate and key.
fn tls_daemon(dir: &Path, body: String) -> (SocketAddr, PathBuf) {
    let key = rcgen::KeyPair::generate().unwrap();
    let own = rcgen::CertificateParams::new(vec!["db1".into()]).unwrap().self_signed(&key).unwrap();
    let certfile = dir.join("rest.pem");
    fs::write(&certfile, own.pem() + &key.serialize_pem()).unwrap();
    let files = ServerFiles {
        certfile: certfile.clone(),
        keyfile: None,
        password: None,
        cafile: None,
        verify_client: matriarch_config::VerifyClient::None,
    };
    let settings = std::sync::Arc::new(matriarch_api::tls::server(&files).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let session = rustls::ServerConnection::new(settings.clone()).unwrap();
            let mut stream = rustls::StreamOwned::new(session, stream.unwrap());
            let _ = stream.read(&mut [0; 1024]);
            let _ = write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        }
    });
    (address, certfile)
}

#[test]
fn the_prompt_asks_over_tls_too() {
    let dir = tempfile::tempdir().unwrap();
    let body = r#"{"role":"primary","name":"n1","scope":"orders"}"#.to_owned();
    let (address, certfile) = tls_daemon(dir.path(), body);
    let host = GuardedHost::new(address);
    let config = fs::read_to_string(host.path("node.yml")).unwrap();
    let tls = format!("restapi: {{certfile: '{}', ", certfile.display());
    fs::write(host.path("node.yml"), config.replace("restapi: {", &tls)).unwrap();
    host.install();
    let prompt = || String::from_utf8(host.guard(&["prompt"]).stdout).unwrap();
    // On a busy machine the answer may be too late, and the prompt shows UNKNOWN. So try again.
    let said = (0..20).map(|_| prompt()).find(|said| !said.contains("UNKNOWN"));
    assert!(said.is_some_and(|said| said.contains("PRIMARY")), "{}", prompt());
}

#[test]
fn a_hung_daemon_hangs_no_prompt() {
    // The kernel accepts the connection, but no program answers.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let begun = Moment::now();
    let prompt = shown(listener.local_addr().unwrap());
    assert!(prompt.contains("UNKNOWN"), "{prompt:?}");
    assert!(Moment::now().since(begun) < Duration::from_secs(10), "a busy machine's time, not a daemon's");
}

fn shown(rest: SocketAddr) -> String {
    let host = GuardedHost::new(rest);
    host.install();
    String::from_utf8(host.guard(&["prompt"]).stdout).unwrap()
}

#[test]
fn installed_twice_is_installed_once_and_removed_is_gone() {
    let host = GuardedHost::new(closed_port());
    host.install();
    let before = listing(&host.path("root"));
    host.install();
    assert_eq!(listing(&host.path("root")), before);
    assert!(String::from_utf8_lossy(&host.guard(&["status"]).stdout).contains("not /bin/rm"));
    assert!(host.guard(&["remove"]).status.success());
    assert!(listing(&host.path("root")).iter().all(|path| path.is_dir()));
    assert!(!host.path("root").join(BIN).exists());
}

#[test]
fn foreign_files_are_left_alone() {
    let host = GuardedHost::new(closed_port());
    let foreign = host.path("root").join(BIN).join("mv");
    fs::create_dir_all(foreign.parent().unwrap()).unwrap();
    fs::write(&foreign, "foreign").unwrap();
    let done = host.guard(&["install", host.path("node.yml").to_str().unwrap()]);
    assert!(!done.status.success() && String::from_utf8_lossy(&done.stderr).contains("nothing was changed"));
    assert!(!host.path("root").join(BIN).join("rm").exists());
    assert!(host.guard(&["remove"]).status.success());
    assert_eq!(fs::read_to_string(&foreign).unwrap(), "foreign");
}

fn listing(below: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(below).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(listing(&path));
        }
        found.push(path);
    }
    found.sort();
    found
}

#[test]
fn in_the_shell_the_kernel_refuses() {
    let host = GuardedHost::new(closed_port());
    let config = host.path("node.yml");
    let run = |line: &str| {
        let mut command = Command::new(GUARD);
        command.arg("shell").arg(&config).args(["/bin/sh", "-c", line]).env("D", host.dir.path());
        command.output().unwrap()
    };
    let probe = run("true");
    let said = String::from_utf8_lossy(&probe.stderr).into_owned();
    if said.contains("Landlock") {
        // Without Landlock, the shell must refuse to start.
        assert!(!probe.status.success());
        panic!("this test needs a kernel with Landlock, or `-- --skip in_the_shell`: {said}");
    }
    assert!(probe.status.success(), "{said}");
    let lines = [
        "/bin/rm -rf \"$D/db/pg\"",
        "/bin/rm \"$D/space/rows\"",
        "/bin/rm -rf \"$D/wal\"",
        "/bin/rm -rf \"$D/db/pg.quarantine\"",
        "/bin/mv \"$D/db/pg\" \"$D/db/new\"",
        "/bin/mv \"$D/db\" \"$D/bd\"",
        ": > \"$D/db/pg/PG_VERSION\"",
        "truncate -s 0 \"$D/space/rows\"",
        "ln \"$D/db/pg/PG_VERSION\" \"$D/other/x\"",
        "touch \"$D/db/pg/new\"",
        "cp \"$D/other/plain\" \"$D/db/pg/PG_VERSION\"",
    ];
    for line in lines {
        assert!(!run(line).status.success(), "{line} was permitted");
        host.all_kept();
    }
    let works = run(
        "cat \"$D/db/pg/PG_VERSION\" && echo x > \"$D/other/new\" && rm \"$D/other/new\" && echo > /dev/null",
    );
    assert!(works.status.success(), "{}", String::from_utf8_lossy(&works.stderr));
    // Control test: outside the shell, the same command removes the file.
    assert!(Command::new("/bin/rm").arg(host.path("space/rows")).status().unwrap().success());
    assert!(!host.path("space/rows").exists());
}
