//! The keys of a node's file (Patroni's `patroni.yml`).

use super::dynamic::both;
use super::{ConfigKey, KeyScope};
use crate::value_type::{ANY_INTEGER, COUNT, ValueType};

const fn key(
    path: &'static str,
    kind: ValueType,
    default: &'static str,
    description: &'static str,
) -> ConfigKey {
    ConfigKey::new(KeyScope::Local, path, kind, default, description)
}

const NO_THREADS: &str = "matriarch has no thread pool";
const OWN_TRANSPORT: &str = "the embedded store takes these times from min_timeout";
const PASSWORD_FILE: &str = "The file with the password, in place of password. It is read at the start and at each reload. \
     `$CREDENTIALS_DIRECTORY/NAME` is a credential of systemd.";
const LEVELS: &[&str] = &["DEBUG", "INFO", "WARN", "WARNING", "ERROR", "FATAL", "CRITICAL"];

pub(super) const KEYS: &[ConfigKey] = &[
    key("name", ValueType::Text, "", "The name of this node, unique in its cluster."),
    key("scope", ValueType::Text, "", "The name of the cluster."),
    key(
        "site",
        ValueType::Text,
        "",
        "The data center of this node. Members of one site can be lost together.",
    ),
    key("namespace", ValueType::Text, "service", "The path above the cluster's keys in the store."),
    key("thread_pool_size", ValueType::Integer(5, i64::MAX), "5", "Threads for requests to other members.")
        .never(NO_THREADS),
    key("thread_stack_size", ValueType::Bytes(65_536), "512kB", "The stack size of each such thread.")
        .never(NO_THREADS),
    // How this node logs.
    key("log.type", ValueType::Word(&["plain", "json"]), "plain", "The format of log lines."),
    key("log.level", ValueType::Word(LEVELS), "INFO", "The least severe level that is logged."),
    key(
        "log.traceback_level",
        ValueType::Word(LEVELS),
        "ERROR",
        "The lowest level at which stack traces are shown.",
    )
    .never("matriarch's errors carry their causes instead of stack traces"),
    key(
        "log.format",
        ValueType::Format,
        "%(asctime)s %(levelname)s: %(message)s",
        "The contents of a log line.",
    ),
    key("log.dateformat", ValueType::Text, "", "How the time is written (strftime)."),
    key("log.static_fields", ValueType::Texts, "", "Fields added to every json line."),
    key("log.max_queue_size", COUNT, "1000", "Lines kept while the log cannot be written.")
        .never("matriarch keeps up to 1024 lines, and counts those that do not fit"),
    key("log.dir", ValueType::Path, "", "The directory of the log file; without it the log goes to stderr."),
    key("log.mode", ValueType::Permissions, "0644", "Permissions of the log file."),
    key("log.file_num", COUNT, "4", "How many rotated log files are kept."),
    key("log.file_size", ValueType::Bytes(0), "25000000", "The size at which the log file is rotated."),
    key("log.loggers", ValueType::Texts, "", "Log levels for individual modules.").later(),
    key("log.deduplicate_heartbeat_logs", ValueType::Bool, "off", "Log an unchanged heartbeat only once."),
    // The REST interface.
    key("restapi.listen", ValueType::OwnAddress, "", "Where the REST interface listens."),
    key(
        "restapi.connect_address",
        ValueType::OwnAddress,
        "restapi.listen",
        "How others reach the REST interface.",
    ),
    key(
        "restapi.authentication.username",
        ValueType::Text,
        "",
        "The user for requests that change something.",
    ),
    key("restapi.authentication.password", ValueType::Secret, "", "The password of this user."),
    key("restapi.authentication.password_file", ValueType::Path, "", PASSWORD_FILE),
    key(
        "restapi.certfile",
        ValueType::Path,
        "",
        "The certificate (PEM). With it, the REST interface uses HTTPS.",
    ),
    key(
        "restapi.keyfile",
        ValueType::Path,
        "",
        "The key of the certificate (PEM), if it is not in certfile.",
    ),
    key("restapi.keyfile_password", ValueType::Secret, "", "The password of the key."),
    key("restapi.cafile", ValueType::Path, "", "The authority that signs clients' certificates."),
    key("restapi.ciphers", ValueType::Text, "", "OpenSSL's list of permitted ciphers.")
        .never("matriarch offers only the modern ciphers of TLS 1.2 and 1.3"),
    key(
        "restapi.verify_client",
        ValueType::Word(&["none", "optional", "required"]),
        "none",
        "Which requests need a client certificate.",
    ),
    key(
        "restapi.allowlist",
        ValueType::Names,
        "",
        "Addresses and networks that may send requests that change something.",
    ),
    key(
        "restapi.allowlist_include_members",
        ValueType::Bool,
        "off",
        "Allow such requests from the members of the cluster.",
    ),
    key("restapi.http_extra_headers", ValueType::Texts, "", "Headers added to every answer."),
    key("restapi.https_extra_headers", ValueType::Texts, "", "Headers added to every answer over HTTPS."),
    key(
        "restapi.request_queue_size",
        ValueType::Integer(0, 4096),
        "5",
        "Connections the kernel keeps waiting.",
    )
    .never("matriarch lets the kernel keep as many as it allows"),
    key("restapi.thread_pool_size", ValueType::Integer(5, i64::MAX), "5", "Threads that answer requests.")
        .never(NO_THREADS),
    key(
        "restapi.server_tokens",
        ValueType::Word(&["minimal", "productonly", "original"]),
        "original",
        "The content of the Server header.",
    ),
    // The command line program.
    key("ctl.insecure", ValueType::Bool, "off", "Accept any certificate of the REST interface."),
    key("ctl.cacert", ValueType::Path, "", "The authority that signs the REST interfaces' certificates."),
    key("ctl.certfile", ValueType::Path, "", "The client certificate for the REST interface."),
    key("ctl.keyfile", ValueType::Path, "", "The key of that certificate."),
    key("ctl.keyfile_password", ValueType::Secret, "", "The password of that key."),
    key("ctl.authentication.username", ValueType::Text, "", "The user for requests that change something."),
    key("ctl.authentication.password", ValueType::Secret, "", "The password of this user."),
    key("ctl.authentication.password_file", ValueType::Path, "", PASSWORD_FILE),
    // The store.
    key("etcd3.host", ValueType::Text, "", "One etcd member, host:port."),
    key("etcd3.hosts", ValueType::Names, "", "Several etcd members, each host:port."),
    key("etcd3.url", ValueType::Text, "", "One etcd member as a URL."),
    key(
        "etcd3.proxy",
        ValueType::Text,
        "",
        "A proxy in front of etcd as a URL; the advertised members are not used.",
    ),
    key("etcd3.srv", ValueType::Text, "", "A domain whose SRV records name the etcd members."),
    key("etcd3.srv_suffix", ValueType::Text, "", "A suffix of the SRV records' service name."),
    key("etcd3.discovery_srv", ValueType::Text, "", "The same as srv."),
    key("etcd3.srv_domain", ValueType::Text, "", "The same as srv."),
    key(
        "etcd3.use_proxies",
        ValueType::Bool,
        "off",
        "Treat hosts as proxies: the advertised members are not used.",
    ),
    key("etcd3.protocol", ValueType::OneOf(&["http", "https"]), "http", "The scheme for host and hosts."),
    key("etcd3.port", ValueType::Integer(1, 65_535), "2379", "The port for hosts that do not specify one."),
    key("etcd3.username", ValueType::Text, "", "The etcd user."),
    key("etcd3.password", ValueType::Secret, "", "The etcd user's password."),
    key("etcd3.password_file", ValueType::Path, "", PASSWORD_FILE),
    key(
        "etcd3.cacert",
        ValueType::Path,
        "",
        "The authority that signs etcd's certificates; with it the scheme is https.",
    ),
    key("etcd3.cert", ValueType::Path, "", "The client certificate for etcd."),
    key("etcd3.key", ValueType::Path, "", "The key of that certificate."),
    key(
        "consul",
        ValueType::Section,
        "",
        "The store of a cluster on Consul, which matriarch does not support.",
    ),
    key(
        "zookeeper",
        ValueType::Section,
        "",
        "The store of a cluster on ZooKeeper, which matriarch does not support.",
    ),
    key(
        "exhibitor",
        ValueType::Section,
        "",
        "The store of a cluster on Exhibitor, which matriarch does not support.",
    ),
    key(
        "kubernetes",
        ValueType::Section,
        "",
        "The Kubernetes API as the store, which matriarch does not support. See matriarch.statefulset.",
    ),
    key(
        "raft.self_addr",
        ValueType::Address,
        "",
        "Where the other members of the embedded store reach this one.",
    ),
    key(
        "raft.bind_addr",
        ValueType::Address,
        "",
        "Where the embedded store listens, if not at self_addr. The host * means all addresses.",
    ),
    key(
        "raft.partner_addrs",
        ValueType::Names,
        "",
        "The embedded store's other members at its first start, each host:port.",
    ),
    key("raft.data_dir", ValueType::Path, "", "A dedicated directory for this member's log."),
    key("raft.witness", ValueType::Bool, "off", "This host is only a voter of the store, without Postgres."),
    key(
        "raft.password",
        ValueType::Secret,
        "",
        "The shared password of all members and clients of the embedded store.",
    ),
    key("raft.password_file", ValueType::Path, "", PASSWORD_FILE),
    key(
        "raft.old_password",
        ValueType::Secret,
        "",
        "The previous password. It is accepted until every member has the new one.",
    ),
    key(
        "raft.witnesses.password",
        ValueType::Secret,
        "",
        "A password that only allows a vote. The members have both passwords, and a witness has only this one.",
    ),
    key("raft.witnesses.password_file", ValueType::Path, "", PASSWORD_FILE),
    key(
        "raft.cacert",
        ValueType::Path,
        "",
        "The authority that signs the certificates of the store's members.",
    ),
    key("raft.cert", ValueType::Path, "", "The certificate of this member. With it, the members use TLS."),
    key("raft.key", ValueType::Path, "", "The key of that certificate."),
    key(
        "raft.min_timeout",
        ValueType::Seconds(0),
        "300ms",
        "The shortest time that a member waits for a silent leader before an election.",
    ),
    key(
        "raft.max_timeout",
        ValueType::Seconds(0),
        "600ms",
        "The longest such time; twice min_timeout if only that is written.",
    ),
    key("raft.connection_timeout", ValueType::Seconds(0), "", "How long a silent connection is kept.")
        .never(OWN_TRANSPORT),
    key(
        "raft.append_entries_period",
        ValueType::Seconds(0),
        "",
        "The interval between the leader's heartbeats.",
    )
    .never(OWN_TRANSPORT),
    key("raft.connection_retry_time", ValueType::Seconds(0), "", "How long to wait before connecting again.")
        .never(OWN_TRANSPORT),
    key(
        "raft.leader_fallback_timeout",
        ValueType::Seconds(0),
        "",
        "How long a leader without a quorum remains the leader.",
    )
    .never(OWN_TRANSPORT),
    key(
        "citus",
        ValueType::Section,
        "",
        "The part of this cluster in a Citus cluster, which matriarch does not support.",
    ),
    // How a new cluster begins.
    key("bootstrap.dcs", ValueType::Dynamic, "", "The dynamic configuration that a new cluster starts with."),
    key(
        "bootstrap.method",
        ValueType::Text,
        "initdb",
        "How the first member of a new cluster gets its data: initdb, or the name of your own method.",
    ),
    key("bootstrap.initdb", ValueType::Options, "", "Options of initdb."),
    key(
        "bootstrap.pg_hba",
        ValueType::Lines,
        "",
        "Lines appended to pg_hba.conf of a new cluster. Those of initdb come first: give it {auth: scram-sha-256}.",
    ),
    key(
        "bootstrap.post_bootstrap",
        ValueType::Text,
        "",
        "A command run once after a new cluster is created.",
    ),
    key("bootstrap.post_init", ValueType::Text, "", "The same as post_bootstrap."),
    key("bootstrap.users", ValueType::Anything, "", "Roles that Patroni created before 4.0.")
        .never("Patroni 4.0 dropped it: create roles in bootstrap.post_bootstrap"),
    // Postgres on this machine.
    key("postgresql.listen", ValueType::Listen, "", "Where Postgres listens."),
    key(
        "postgresql.connect_address",
        ValueType::AddressOrHost,
        "postgresql.listen",
        "How others reach Postgres.",
    ),
    key(
        "postgresql.proxy_address",
        ValueType::Address,
        "",
        "A pooler in front of Postgres, published for clients.",
    ),
    key("postgresql.data_dir", ValueType::Path, "", "The data directory."),
    key("postgresql.config_dir", ValueType::Path, "postgresql.data_dir", "Where postgresql.conf is."),
    key(
        "postgresql.config_base_name",
        ValueType::Text,
        "postgresql",
        "The name of postgresql.conf without its extension.",
    ),
    key("postgresql.custom_conf", ValueType::Path, "", "A file included instead of postgresql.base.conf."),
    key("postgresql.bin_dir", ValueType::Path, "PATH", "Where Postgres's programs are."),
    key("postgresql.bin_name.pg_ctl", ValueType::Text, "pg_ctl", "The name of pg_ctl.")
        .never("matriarch starts and stops postgres itself"),
    key("postgresql.bin_name.initdb", ValueType::Text, "initdb", "The name of initdb."),
    key(
        "postgresql.bin_name.pg_controldata",
        ValueType::Text,
        "pg_controldata",
        "The name of pg_controldata.",
    ),
    key("postgresql.bin_name.pg_basebackup", ValueType::Text, "pg_basebackup", "The name of pg_basebackup."),
    key("postgresql.bin_name.postgres", ValueType::Text, "postgres", "The name of postgres."),
    key("postgresql.bin_name.pg_isready", ValueType::Text, "pg_isready", "The name of pg_isready.")
        .never("matriarch asks Postgres itself"),
    key("postgresql.bin_name.pg_rewind", ValueType::Text, "pg_rewind", "The name of pg_rewind."),
    key("postgresql.pgpass", ValueType::Path, "~/pgpass", "The password file that matriarch writes."),
    key("postgresql.database", ValueType::Text, "postgres", "The database that matriarch connects to."),
    key(
        "postgresql.authentication.*.username",
        ValueType::Text,
        "postgres, replicator",
        "The role for superuser, replication or rewind.",
    ),
    key("postgresql.authentication.*.password", ValueType::Secret, "", "The password of that role."),
    key("postgresql.authentication.*.password_file", ValueType::Path, "", PASSWORD_FILE),
    key(
        "postgresql.authentication.*.sslmode",
        ValueType::OneOf(&["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
        "",
        "libpq's sslmode for it.",
    ),
    key("postgresql.authentication.*.sslcert", ValueType::Path, "", "libpq's sslcert for it."),
    key("postgresql.authentication.*.sslkey", ValueType::Path, "", "libpq's sslkey for it."),
    key("postgresql.authentication.*.sslpassword", ValueType::Secret, "", "libpq's sslpassword for it."),
    key("postgresql.authentication.*.sslrootcert", ValueType::Path, "", "libpq's sslrootcert for it."),
    key("postgresql.authentication.*.sslcrl", ValueType::Path, "", "libpq's sslcrl for it."),
    key("postgresql.authentication.*.sslcrldir", ValueType::Path, "", "libpq's sslcrldir for it."),
    key(
        "postgresql.authentication.*.gssencmode",
        ValueType::OneOf(&["disable", "prefer", "require"]),
        "",
        "libpq's gssencmode for it.",
    ),
    key(
        "postgresql.authentication.*.channel_binding",
        ValueType::OneOf(&["disable", "prefer", "require"]),
        "",
        "libpq's channel_binding for it.",
    ),
    key(
        "postgresql.authentication.*.sslnegotiation",
        ValueType::OneOf(&["postgres", "direct"]),
        "",
        "libpq's sslnegotiation for it.",
    ),
    key(
        "postgresql.authentication.*.require_auth",
        ValueType::Text,
        "!password without a checked certificate",
        "libpq's require_auth for it. Write password if other members ask for it in clear text, as for LDAP or PAM.",
    ),
    key("postgresql.krbsrvname", ValueType::Text, "", "libpq's krbsrvname for replication."),
    key(
        "postgresql.use_unix_socket",
        ValueType::Bool,
        "off",
        "Connect to the local Postgres through its socket.",
    ),
    key(
        "postgresql.use_unix_socket_repl",
        ValueType::Bool,
        "off",
        "Replicate from the local Postgres through its socket.",
    )
    .never("matriarch opens no replication connection to its own Postgres"),
    // PgBouncer in front of the cluster.
    both(
        "pgbouncer.port",
        ValueType::Integer(0, 65_535),
        "0",
        "Each daemon runs a PgBouncer on this port, which routes to the primary; 0 runs none. It is 6432 in generated \
         clusters.",
    ),
    both(
        "pgbouncer.default_pool_size",
        ValueType::Integer(1, 100_000),
        "max_connections / 3 / members",
        "How many connections that PgBouncer opens to Postgres for one role and database with transaction pooling.",
    ),
    both(
        "pgbouncer.max_client_conn",
        ValueType::Integer(1, 1_000_000),
        "max_connections, at least 1000",
        "How many clients that PgBouncer accepts.",
    ),
    both(
        "pgbouncer.max_lag",
        ValueType::Bytes(0),
        crate::MAX_READ_LAG,
        "How far a standby may lag behind and still get the clients of the database NAME-replica.",
    ),
    both(
        "pgbouncer.consoles",
        ValueType::Names,
        "",
        "The admin consoles of your own PgBouncers, each host:port. With them, no statement fails during a planned \
         switchover or restart.",
    ),
    both("pgbouncer.username", ValueType::Text, "pgbouncer", "One of PgBouncer's admin_users."),
    both("pgbouncer.password", ValueType::Secret, "", "The password of that user."),
    key("pgbouncer.password_file", ValueType::Path, "", PASSWORD_FILE),
    both(
        "pgbouncer.sslmode",
        ValueType::OneOf(&["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
        "",
        "libpq's sslmode for the consoles.",
    ),
    both(
        "pgbouncer.require_auth",
        ValueType::Text,
        "!password without a checked certificate",
        "Write password if the consoles ask for it in clear text, as with auth_type plain or pam.",
    ),
    both("pgbouncer.sslrootcert", ValueType::Path, "", "libpq's sslrootcert for the consoles."),
    both(
        "pgbouncer.databases",
        ValueType::Options,
        "all",
        "The databases in PgBouncer that point to this cluster, as names, or as name: OTHER SETTINGS for address_file.",
    ),
    both(
        "pgbouncer.address_file",
        ValueType::Path,
        "",
        "For PgBouncer on the members' hosts: a file with the databases, which each daemon writes and PgBouncer includes.",
    ),
    both(
        "pgbouncer.config_file",
        ValueType::Text,
        "",
        "For PgBouncer on other hosts: its configuration file for each member, such as /etc/pgbouncer/{name}.ini.",
    ),
    both(
        "pgbouncer.command",
        ValueType::Text,
        "",
        "A command that gives PgBouncer the new address; its last arguments are console, host and port.",
    ),
    both(
        "pgbouncer.transaction_timeout",
        ValueType::Seconds(0),
        "5",
        "How long a planned switchover or restart waits for open transactions; new statements wait too.",
    ),
    both(
        "pgbouncer.on_transaction_timeout",
        ValueType::OneOf(&["continue", "give_up"]),
        "continue",
        "What happens after that time: the open transactions fail, or the switchover or restart does not take place.",
    ),
    both(
        "pgbouncer.pause_timeout",
        ValueType::Seconds(1),
        "60",
        "The longest time that clients wait for the next primary. After that they get errors until there is one.",
    ),
    // The watchdog.
    key(
        "watchdog.mode",
        ValueType::BoolOr(&["automatic", "required", "require", "auto", "disable", "disabled"]),
        "automatic",
        "Whether the kernel's watchdog is used (automatic: if there is one), and whether leading needs it.",
    ),
    key("watchdog.device", ValueType::Path, "/dev/watchdog", "The watchdog device."),
    key(
        "watchdog.safety_margin",
        ValueType::Integer(-1, i64::MAX),
        "5",
        "Seconds before the lease's end at which the watchdog fires; -1 is half of ttl.",
    ),
    key(
        "watchdog.driver",
        ValueType::OneOf(&["default", "testing"]),
        "default",
        "What the device is; testing is a pipe, for tests.",
    ),
    // Tags.
    key("tags.nofailover", ValueType::Bool, "off", "Never make this node leader."),
    key("tags.failover_priority", ANY_INTEGER, "1", "Preference as leader among equals; 0 and below: never."),
    key("tags.noloadbalance", ValueType::Bool, "off", "Answer 503 to load balancers that look for standbys."),
    key("tags.clonefrom", ValueType::Bool, "off", "Prefer this node as a source of clones."),
    key("tags.nosync", ValueType::Bool, "off", "Never make this node a synchronous standby."),
    key("tags.sync_priority", ANY_INTEGER, "1", "Preference as a synchronous standby; 0 and below: never."),
    key("tags.replicatefrom", ValueType::Text, "", "The member to stream from instead of the leader."),
    key("tags.nostream", ValueType::Bool, "off", "Replay archived WAL only, without streaming."),
    key("tags.*", ValueType::Anything, "", "Any other tag is published as it is."),
];
