//! The section `postgresql` of a node's file: settings that belong only to this node. The merged
//! settings are in [`MergedSettings`](crate::MergedSettings).

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::Secret;
use crate::address::{Address, Listen};
use crate::read;
use crate::tree::YamlNode;

/// A Postgres role with its connection options.
#[derive(Debug, Clone, PartialEq)]
pub struct Credentials {
    /// The name of the role.
    pub username: String,
    /// The password. Without one, the server must accept another authentication method.
    pub password: Option<Secret>,
    /// The other password of the last change. A server that has not replayed the change still needs it.
    pub other_password: Option<Secret>,
    /// The file that the password is from, if any.
    pub password_file: Option<PathBuf>,
    /// The libpq options of the role, if given: sslmode, sslcert, sslkey, sslrootcert, sslcrl,
    /// sslcrldir, gssencmode, channel_binding, sslnegotiation, require_auth.
    pub options: BTreeMap<String, String>,
    /// The password of sslkey.
    pub sslpassword: Option<Secret>,
}

/// The connection options that Patroni supports, and `require_auth`.
const OPTIONS: &[&str] = &[
    "sslmode",
    "sslcert",
    "sslkey",
    "sslrootcert",
    "sslcrl",
    "sslcrldir",
    "gssencmode",
    "channel_binding",
    "sslnegotiation",
    "require_auth",
];

impl Credentials {
    /// Reads the login section of `role`. The default of the username is `default`.
    fn from_tree(tree: &YamlNode, role: &str, default: Option<&str>) -> Option<Self> {
        let base = format!("postgresql.authentication.{role}");
        tree.at(&base)?;
        let at = |key: &str| format!("{base}.{key}");
        Some(Self {
            username: read::text(tree, &at("username")).or_else(|| default.map(str::to_owned))?,
            password: read::secret(tree, &at("password")),
            other_password: None,
            password_file: None,
            options: OPTIONS
                .iter()
                .filter_map(|name| Some(((*name).to_owned(), read::text(tree, &at(name))?)))
                .collect(),
            sslpassword: read::secret(tree, &at("sslpassword")),
        })
    }

    fn named(username: &str) -> Self {
        Self {
            username: username.to_owned(),
            password: None,
            other_password: None,
            password_file: None,
            options: BTreeMap::new(),
            sslpassword: None,
        }
    }
}

/// Postgres on this machine.
#[derive(Debug, Clone, PartialEq)]
pub struct PostgresConfig {
    /// The listen addresses and port.
    pub listen: Listen,
    /// The address for other members.
    pub connect_address: Address,
    /// The address of a connection pooler, published for clients.
    pub proxy_address: Option<Address>,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// Where the configuration files of Postgres are.
    pub conf: PostgresConfFiles,
    /// Where the programs of Postgres are.
    pub programs: PostgresPrograms,
    /// The password file to write.
    pub pgpass: PathBuf,
    /// The database for matriarch's own connections.
    pub database: String,
    /// The roles with which matriarch logs in.
    pub roles: PostgresRoles,
    /// libpq's krbsrvname for replication.
    pub krbsrvname: Option<String>,
    /// Connect to the local Postgres through its socket.
    pub use_unix_socket: bool,
    /// Use the socket for replication from the local Postgres.
    pub use_unix_socket_repl: bool,
    /// All settings that are also allowed in the dynamic configuration.
    pub(crate) section: YamlNode,
}

/// Where the configuration files of Postgres are.
#[derive(Debug, Clone, PartialEq)]
pub struct PostgresConfFiles {
    /// The directory of postgresql.conf, pg_hba.conf and pg_ident.conf.
    pub config_dir: PathBuf,
    /// The name of postgresql.conf without its extension.
    pub config_base_name: String,
    /// A file included instead of postgresql.base.conf.
    pub custom_conf: Option<PathBuf>,
}

/// Where the programs of Postgres are.
#[derive(Debug, Clone, PartialEq)]
pub struct PostgresPrograms {
    /// The directory of the programs. `None`: search in `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// Different names of programs (`pg_ctl` → its name).
    pub bin_name: BTreeMap<String, String>,
}

/// The roles with which matriarch logs in.
#[derive(Debug, Clone, PartialEq)]
pub struct PostgresRoles {
    /// The superuser.
    pub superuser: Credentials,
    /// The replication role.
    pub replication: Credentials,
    /// The rewind role, if it is configured.
    pub rewind: Option<Credentials>,
}

impl PostgresRoles {
    const SECTIONS: [&str; 3] = [
        "postgresql.authentication.superuser",
        "postgresql.authentication.replication",
        "postgresql.authentication.rewind",
    ];

    /// Returns each role with its section of the node's file.
    pub fn by_section(&self) -> impl Iterator<Item = (&'static str, &Credentials)> {
        Self::SECTIONS.into_iter().zip([&self.superuser, &self.replication].into_iter().chain(&self.rewind))
    }

    pub(crate) fn by_section_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut Credentials)> {
        let roles = [&mut self.superuser, &mut self.replication].into_iter().chain(&mut self.rewind);
        Self::SECTIONS.into_iter().zip(roles)
    }
}

/// Addresses and paths that are determined before the section is read.
pub(crate) struct PostgresLocations {
    pub(crate) listen: Listen,
    pub(crate) connect_address: Address,
    pub(crate) data_dir: PathBuf,
    pub(crate) home: Option<PathBuf>,
    pub(crate) user: String,
}

impl PostgresConfig {
    pub(crate) fn from_tree(tree: &YamlNode, places: PostgresLocations) -> Self {
        let at_data = |path: PathBuf| if path.is_absolute() { path } else { places.data_dir.join(path) };
        let beside = places.data_dir.parent().map(PathBuf::from).unwrap_or_default();
        let home = places.home.clone().unwrap_or(beside);
        let pgpass = read::text(tree, "postgresql.pgpass").unwrap_or_else(|| "~/pgpass".to_owned());
        let pgpass = match pgpass.strip_prefix("~/") {
            Some(rest) => home.join(rest),
            None => PathBuf::from(&pgpass),
        };
        Self {
            listen: places.listen,
            connect_address: places.connect_address,
            proxy_address: read::text(tree, "postgresql.proxy_address").and_then(|t| Address::parse(&t)),
            conf: PostgresConfFiles {
                config_dir: read::path(tree, "postgresql.config_dir")
                    .map_or_else(|| places.data_dir.clone(), at_data),
                config_base_name: read::text(tree, "postgresql.config_base_name")
                    .unwrap_or_else(|| "postgresql".to_owned()),
                custom_conf: read::path(tree, "postgresql.custom_conf"),
            },
            programs: PostgresPrograms {
                bin_dir: crate::bin_dirs::in_force(tree),
                bin_name: read::texts(tree, "postgresql.bin_name"),
            },
            pgpass,
            database: read::text(tree, "postgresql.database").unwrap_or_else(|| "postgres".to_owned()),
            roles: PostgresRoles {
                superuser: Credentials::from_tree(tree, "superuser", Some(&places.user))
                    .unwrap_or_else(|| Credentials::named("postgres")),
                replication: Credentials::from_tree(tree, "replication", None)
                    .unwrap_or_else(|| Credentials::named("replicator")),
                rewind: Credentials::from_tree(tree, "rewind", None),
            },
            krbsrvname: read::text(tree, "postgresql.krbsrvname"),
            use_unix_socket: read::boolean(tree, "postgresql.use_unix_socket", false),
            use_unix_socket_repl: read::boolean(tree, "postgresql.use_unix_socket_repl", false),
            section: tree.at("postgresql").cloned().unwrap_or_else(YamlNode::empty),
            data_dir: places.data_dir,
        }
    }

    /// The role for pg_rewind: the rewind role, or the superuser.
    #[must_use]
    pub fn rewind_login(&self) -> &Credentials {
        self.roles.rewind.as_ref().unwrap_or(&self.roles.superuser)
    }

    /// The path of a program such as `pg_ctl`, or only its name if `PATH` is used.
    #[must_use]
    pub fn program(&self, name: &str) -> PathBuf {
        let name = self.programs.bin_name.get(name).map_or(name, String::as_str);
        self.programs.bin_dir.as_ref().map_or_else(|| PathBuf::from(name), |dir| dir.join(name))
    }

    /// The value that members publish as `conn_url` (as in Patroni).
    #[must_use]
    pub fn conn_url(&self) -> String {
        format!("postgres://{}/{}", self.connect_address, self.database)
    }

    /// The value that members publish as `proxy_url`, if there is a pooler.
    #[must_use]
    pub fn proxy_url(&self) -> Option<String> {
        self.proxy_address.as_ref().map(|address| format!("postgres://{address}/{}", self.database))
    }
}
