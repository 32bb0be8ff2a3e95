//! Builds connection strings for libpq, and the lines of its password file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use matriarch_config::Secret;
use matriarch_config::quoting::{LIBPQ_SPACES, Unquotable, conninfo_value, pgpass_line};
use matriarch_os::program::Program;

use crate::{files, password_guard};

/// The role that logs in, with its TLS settings (`postgresql.authentication.*`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PostgresLogin {
    /// The role. Empty: the user of the operating system.
    pub user: String,
    /// Its password.
    pub password: Option<Secret>,
    /// The password that a session tries if the server refuses the first.
    pub other_password: Option<Secret>,
    /// The file that the password is from, if any.
    pub password_file: Option<PathBuf>,
    /// Other keywords of libpq: `sslmode`, `sslcert`, `sslrootcert`, `channel_binding` … (P134).
    pub options: BTreeMap<String, String>,
    /// True for the roles for replication and `pg_rewind`, which need not be superusers.
    pub is_ordinary: bool,
}

impl PostgresLogin {
    /// True if its `sslmode` accepts only a certificate of a known authority.
    pub fn checks_certificate(&self) -> bool {
        match self.options.get("sslmode").map(String::as_str) {
            Some("verify-ca" | "verify-full") => true,
            Some("require") => self.options.contains_key("sslrootcert"),
            _ => false,
        }
    }

    /// Returns the password that its file has now. A job of several hours may outlast a change. Blocking.
    pub fn current_password(&self) -> Option<Secret> {
        let text = self.password_file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
        text.map(|text| Secret::new(text.trim_end_matches(['\r', '\n']).to_owned())).or(self.password.clone())
    }
}

/// How a server proves that it is the right one, before it gets a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerProof {
    /// It has a Unix socket, or an address of this host.
    Local {
        /// The ID of the user who must own the listener. `None` if no other user can have bound that address.
        owner: Option<u32>,
    },
    /// It has a certificate of the authority in this file.
    Certificate(PathBuf),
    /// It knows the password, and proves that with SCRAM for its own TLS connection.
    ChannelBinding,
    /// The same, but a server without TLS proves only that it knows the password. No option turns that off.
    Partner {
        /// True if this cluster requires TLS.
        has_tls: bool,
    },
    /// Only what the options of the login ask for. This is the exception for files without TLS, such as Patroni's. The
    /// server gets no clear-text password, unless `require_auth` allows it.
    AsConfigured,
}

/// A server and the login for it. Sessions, connection strings, password files and client programs all take this type.
/// Its host cannot be replaced, so a login never goes to another server than the one whose proof it demands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectTarget {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The database.
    pub database: String,
    pub(crate) login: PostgresLogin,
    /// The ID of the user who must own the listener, if that is on this host.
    pub(crate) server_owner: Option<u32>,
}

impl ConnectTarget {
    /// Adds the options of libpq that enforce `proof` to the login. `host` is a host name, an IP address, or the
    /// absolute path of a socket directory.
    pub fn new(
        (host, port): (&str, u16),
        database: &str,
        mut login: PostgresLogin,
        proof: ServerProof,
    ) -> Self {
        if matches!(proof, ServerProof::ChannelBinding | ServerProof::Partner { has_tls: true }) {
            login.options.entry("channel_binding".to_owned()).or_insert_with(|| "require".to_owned());
        }
        let mut server_owner = None;
        match proof {
            ServerProof::Local { owner } => server_owner = owner,
            ServerProof::Certificate(root) => {
                login.options.insert("sslmode".to_owned(), "verify-ca".to_owned());
                login.options.insert("sslrootcert".to_owned(), root.display().to_string());
            }
            ServerProof::Partner { .. } if !login.checks_certificate() => {
                login.options.entry("require_auth".to_owned()).or_insert_with(|| "scram-sha-256".to_owned());
            }
            ServerProof::Partner { .. } | ServerProof::ChannelBinding | ServerProof::AsConfigured => {}
        }
        Self { host: host.to_owned(), port, database: database.to_owned(), login, server_owner }
    }

    /// A host name, an IP address, or the absolute path of a socket directory.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The login.
    pub fn login(&self) -> &PostgresLogin {
        &self.login
    }

    /// Returns the same server and login with another database.
    #[must_use]
    pub fn in_database(&self, database: &str) -> Self {
        Self { database: database.to_owned(), ..self.clone() }
    }

    /// Tries the other password of a change first, if there is one.
    #[must_use]
    pub fn with_other_password_first(mut self) -> Self {
        if self.login.other_password.is_some() {
            std::mem::swap(&mut self.login.password, &mut self.login.other_password);
        }
        self
    }

    /// True if only this server can read what a session sends and receives.
    pub fn is_private(&self) -> bool {
        self.login.checks_certificate()
            || self.login.options.get("channel_binding").is_some_and(|mode| mode == "require")
    }

    /// Gives a client program the server, the login and the proof, in the variables of libpq. Blocking.
    pub fn log_in(&self, mut program: Program) -> Program {
        let words = Conninfo::to(self, None);
        for (keyword, variable) in VARIABLES {
            if let Some(value) = words.get(keyword).filter(|value| !value.is_empty()) {
                program = program.env(variable, value);
            }
        }
        match self.login.current_password() {
            Some(password) => program.env("PGPASSWORD", password.reveal()),
            None => program,
        }
    }

    /// Gives a client program the password of the login's TLS key. libpq has no variable for it, so it is in a service
    /// file.
    pub fn unlock_key(&self, program: Program) -> Program {
        let Some(password) = self.login.options.get("sslpassword") else { return program };
        let service = Secret::new(format!("[matriarch]\nsslpassword={password}\n"));
        program.env("PGSERVICE", "matriarch").secret_file("PGSERVICEFILE", service)
    }
}

/// The keywords that name a server and its proof, with their environment variables.
const VARIABLES: [(&str, &str); 7] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("require_auth", "PGREQUIREAUTH"),
];

/// A libpq connection string, as keywords and values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Conninfo(BTreeMap<String, String>);

/// The keywords in the order in which they are written (as in Patroni), with the first Postgres
/// version that supports each.
const KEYWORDS: [(&str, u32); 25] = [
    ("dbname", 0),
    ("user", 0),
    ("passfile", 0),
    ("password", 0),
    ("host", 0),
    ("port", 0),
    ("sslmode", 0),
    ("sslcompression", 0),
    ("sslcert", 0),
    ("sslkey", 0),
    ("sslpassword", 130_000),
    ("sslrootcert", 0),
    ("sslcrl", 0),
    ("sslcrldir", 140_000),
    ("application_name", 0),
    ("krbsrvname", 0),
    ("gssencmode", 120_000),
    ("channel_binding", 130_000),
    ("target_session_attrs", 100_000),
    ("sslnegotiation", 170_000),
    ("require_auth", 160_000),
    ("keepalives_idle", 0),
    ("keepalives_interval", 0),
    ("keepalives_count", 0),
    ("tcp_user_timeout", 120_000),
];

/// Timeouts for a replica if its upstream does not answer: seconds, and the last in milliseconds.
/// Without them, Linux may wait a minute before it retransmits, and two hours before it checks an
/// idle connection.
const SHORT_TIMEOUTS: [(&str, &str); 4] = [
    ("keepalives_idle", "5"),
    ("keepalives_interval", "1"),
    ("keepalives_count", "5"),
    ("tcp_user_timeout", "5000"),
];

/// Timeouts for clones and rewinds. They are longer, because these start again from the beginning
/// after a failure.
const LONG_TIMEOUTS: [(&str, &str); 4] = [
    ("keepalives_idle", "30"),
    ("keepalives_interval", "10"),
    ("keepalives_count", "3"),
    ("tcp_user_timeout", "60000"),
];

impl Conninfo {
    /// Builds the string for `target`. The password is not included, because it is in `passfile`.
    pub fn to(target: &ConnectTarget, passfile: Option<&Path>) -> Self {
        let mut words = target.login.options.clone();
        words.insert("require_auth".into(), password_guard::require_auth(target).into());
        words.insert("dbname".into(), target.database.clone());
        words.insert("host".into(), target.host.clone());
        words.insert("port".into(), target.port.to_string());
        if !target.login.user.is_empty() {
            words.insert("user".into(), target.login.user.clone());
        }
        if let (Some(file), Some(_)) = (passfile, &target.login.password) {
            words.insert("passfile".into(), file.display().to_string());
        }
        Self(words)
    }

    /// Uses the longer timeouts of clones and rewinds: a network outage may last up to a minute.
    pub fn with_long_timeouts(self) -> Self {
        self.with_timeouts(LONG_TIMEOUTS)
    }

    /// Adds timeouts, unless the login sets them.
    fn with_timeouts(mut self, limits: [(&str, &str); 4]) -> Self {
        for (keyword, value) in limits {
            self.0.entry(keyword.to_owned()).or_insert_with(|| value.to_owned());
        }
        self
    }

    /// Builds `primary_conninfo` for the member `name`, like Patroni: with default TLS and Kerberos
    /// settings if the login has none. Our timeouts are shorter.
    pub fn primary(
        target: &ConnectTarget,
        name: &str,
        passfile: Option<&Path>,
        krbsrvname: Option<&str>,
    ) -> Self {
        let mut info =
            Self::to(target, passfile).with("application_name", name).with_timeouts(SHORT_TIMEOUTS);
        for (keyword, value) in [
            ("sslmode", "prefer"),
            ("gssencmode", "prefer"),
            ("channel_binding", "prefer"),
            ("sslnegotiation", "postgres"),
        ] {
            info.0.entry(keyword.to_owned()).or_insert_with(|| value.to_owned());
        }
        match krbsrvname {
            Some(service) => info.with("krbsrvname", service),
            None => info,
        }
    }

    /// Sets a keyword.
    pub fn with(mut self, keyword: &str, value: &str) -> Self {
        self.0.insert(keyword.to_owned(), value.to_owned());
        self
    }

    /// Returns the value of a keyword.
    pub fn get(&self, keyword: &str) -> Option<&str> {
        self.0.get(keyword).map(String::as_str)
    }

    /// Returns the string with the keywords that this Postgres version supports
    /// (`server_version_num`). It may be an argument, so it lacks the secrets: see [`ConnectTarget::unlock_key`].
    pub fn text(&self, version: u32) -> String {
        let mut public = self.clone();
        public.0.retain(|keyword, _| !matches!(keyword.as_str(), "password" | "sslpassword"));
        public.text_with_secrets(version)
    }

    /// Returns the whole string, for a private file.
    pub(crate) fn text_with_secrets(&self, version: u32) -> String {
        let known = KEYWORDS.iter().filter(|(_, since)| version >= *since);
        let words = known.filter_map(|(keyword, _)| {
            let value = self.0.get(*keyword).filter(|value| !value.is_empty())?;
            Some(format!("{keyword}={}", conninfo_value(value)))
        });
        words.collect::<Vec<_>>().join(" ")
    }

    /// Parses a connection string, such as `primary_conninfo` of a running standby. Returns `None`
    /// if it does not consist of keywords and values.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = BTreeMap::new();
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let (keyword, after) = rest.split_once('=')?;
            let (value, after) = take_value(after.trim_start())?;
            words.insert(keyword.trim().to_owned(), value);
            rest = after.trim_start();
        }
        Some(Self(words))
    }
}

/// Returns the first value, quoted or not, and the text after it.
fn take_value(text: &str) -> Option<(String, &str)> {
    let (quoted, body) = match text.strip_prefix('\'') {
        Some(body) => (true, body),
        None => (false, text),
    };
    let mut value = String::new();
    let mut chars = body.char_indices();
    while let Some((at, char)) = chars.next() {
        match char {
            '\\' => value.push(chars.next()?.1),
            '\'' if quoted => return Some((value, body.get(at + 1..)?)),
            _ if !quoted && LIBPQ_SPACES.contains(char) => return Some((value, body.get(at..)?)),
            _ => value.push(char),
        }
    }
    (!quoted).then_some((value, ""))
}

/// Returns the lines of the password file for `target`: one for each host, and one for `localhost`
/// if the host is a socket directory (P133). Empty if there is no password.
fn pgpass_lines(target: &ConnectTarget) -> Result<String, Unquotable> {
    let Some(password) = &target.login.password else { return Ok(String::new()) };
    let mut hosts: Vec<&str> =
        target.host.split(',').map(str::trim).filter(|host| !host.is_empty()).collect();
    if hosts.is_empty() {
        hosts.push("*");
    }
    if hosts.iter().any(|host| host.starts_with('/')) && !hosts.contains(&"localhost") {
        hosts.push("localhost");
    }
    let user = if target.login.user.is_empty() { "*" } else { &target.login.user };
    let line = |host: &&str| pgpass_line([host, &target.port.to_string(), "*", user, password.reveal()]);
    hosts.iter().map(line).collect()
}

/// Writes the password file for these targets. Only its owner can read it. Returns false if there
/// is no password.
///
/// # Errors
/// Fails if the file cannot be written. The message contains the setting.
pub fn write_pgpass(path: &Path, targets: &[&ConnectTarget]) -> std::io::Result<bool> {
    let lines: Result<String, _> = targets.iter().map(|target| pgpass_lines(target)).collect();
    let lines = lines.map_err(std::io::Error::other)?;
    if lines.is_empty() {
        return Ok(false);
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let made = folder.map_or(Ok(()), std::fs::create_dir_all);
    match made.and_then(|()| files::replace_if_changed(path, lines.as_bytes(), 0o600)) {
        Ok(_) => Ok(true),
        Err(error) => Err(std::io::Error::new(
            error.kind(),
            format!(
                "the password file {} cannot be written ({error}): set postgresql.pgpass to a file that this user may write",
                path.display()
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(host: &str) -> ConnectTarget {
        let login = PostgresLogin {
            user: "replicator".into(),
            password: Some(Secret::new("p:a\\s".into())),
            ..PostgresLogin::default()
        };
        ConnectTarget::new((host, 30542), "postgres", login, ServerProof::AsConfigured)
    }

    /// The expected text was taken from Patroni (P134, P135).
    #[test]
    fn primary_conninfo_is_patronis_except_for_timeouts() {
        let info = Conninfo::primary(&target("127.0.0.1"), "node3", Some(Path::new("/x/pgpass")), None);
        assert_eq!(
            info.text(150_000),
            "dbname=postgres user=replicator passfile=/x/pgpass host=127.0.0.1 port=30542 sslmode=prefer \
             application_name=node3 gssencmode=prefer channel_binding=prefer \
             keepalives_idle=5 keepalives_interval=1 keepalives_count=5 tcp_user_timeout=5000"
        );
        assert!(info.text(170_000).contains(" sslnegotiation=postgres require_auth=!password "));
        let mut with_tls = target("h");
        with_tls.login.options = BTreeMap::from([
            ("sslmode".into(), "verify-ca".into()),
            ("sslrootcert".into(), "/a b/ca".into()),
        ]);
        let text = Conninfo::primary(&with_tls, "n", None, Some("pg")).text(150_000);
        assert!(
            text.contains("sslmode=verify-ca sslrootcert=/a\\ b/ca application_name=n krbsrvname=pg"),
            "{text}"
        );
        assert!(!text.contains("password"), "{text}");
    }

    #[test]
    fn what_is_written_is_read_back() {
        let info = Conninfo::to(&target("it's here"), None).with("application_name", "a\\b");
        assert_eq!(Conninfo::parse(&info.text(160_000)), Some(info));
        let quoted = Conninfo::parse("host='a b'  port = 5432 user='it\\'s' dbname=''").unwrap();
        assert_eq!((quoted.get("host"), quoted.get("user")), (Some("a b"), Some("it's")));
        assert_eq!((quoted.get("port"), quoted.get("dbname")), (Some("5432"), Some("")));
        assert_eq!(Conninfo::parse("host='open"), None);
        assert_eq!(Conninfo::parse("host=a\tport=1").unwrap().get("host"), Some("a"));
    }

    /// P133.
    #[test]
    fn the_password_file_has_one_line_per_host_and_is_private() {
        assert_eq!(
            pgpass_lines(&target("a, b")).unwrap(),
            "a:30542:*:replicator:p\\:a\\\\s\nb:30542:*:replicator:p\\:a\\\\s\n"
        );
        assert!(pgpass_lines(&target("/run/pg")).unwrap().contains("\nlocalhost:30542:*:"));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pgpass");
        assert!(write_pgpass(&path, &[&target("a")]).unwrap());
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        // A directory is at the path of the file.
        let refused = write_pgpass(dir.path(), &[&target("a")]).unwrap_err().to_string();
        assert!(refused.contains("set postgresql.pgpass to a file"), "{refused}");
    }
}
