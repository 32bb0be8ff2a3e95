# Which checks can see a fault in which paths. The default .ci/run begins with the areas of the last changes.
# Both lists have the beginnings of names, and the longest beginning of a path wins. A path without an area is an error.
# A changed file in chaos/tests/clusters plays its own tests.

# Every run has all that can see these.
quick:
  paths: [.cargo/, .ci/, .github/, .gitignore, CHANGELOG.md, CONTRIBUTING.md, Cargo., LICENSE-, README.md, SECURITY.md,
    clippy.toml, deny.toml, rustfmt.toml, docs/, api/Cargo, api/examples/, api/tests/, config/Cargo, config/tests/,
    dcs/Cargo, dcs/protobuf/, dcs/tests/, coordinator/daemon/tests/, coordinator/node/src/tests/, chaos/Cargo,
    chaos/build.rs, chaos/findings/, chaos/patroni-tests, chaos/scripts/, chaos/sim/, chaos/start/, chaos/tests/,
    chaos/src/bin/, chaos/src/bench/]
  checks: []

failover:
  paths: [coordinator/core/, coordinator/node/, coordinator/member/, coordinator/postgres/]
  checks: ["failover::", "switchover::", "silent_leader::", "sick_leader::", "blocked_replay::", "pause::",
    "quorum_votes::", "timeline_switch::", "single_node::", "smoke_test::", "recorder::", "upstream::"]

synchronous:
  paths: [coordinator/core/src/sync/, coordinator/core/src/read_lease, coordinator/node/src/node/synchronous,
    coordinator/node/src/node/read_lease, coordinator/node/src/lease/reads/, coordinator/preload/,
    coordinator/postgres/src/preload, coordinator/postgres/src/waiting_commits]
  checks: ["synchronous::", "idle_postgres::", "quorum_votes::", "silent_leader::", "failover_slots::", "majors::"]

fencing:
  paths: [coordinator/fencing/, coordinator/os/, coordinator/daemon/src/bin/matriarch-fencer/, coordinator/node/src/lease/,
    coordinator/node/src/node/remote_fencing, coordinator/core/src/election/remote_fencing, dcs/src/lease]
  checks: [fenc, "lease_firewall::", "remote_fencing::", "watchdog::", "cgroup::", "cpu_starvation::", "first_process::"]

failsafe:
  paths: [coordinator/core/src/failsafe, coordinator/core/src/without_store, coordinator/core/src/store_rollback/,
    coordinator/core/src/leader/after_store_outage, coordinator/node/src/node/failsafe/,
    coordinator/daemon/src/startup/wait_for_store]
  checks: ["failsafe::", "wait_for_store::", "store_rollback::", "lost_store_replies::"]

start:
  paths: [coordinator/core/src/bootstrap/, coordinator/node/src/jobs/bootstrap, coordinator/node/src/jobs/initdb_clone,
    coordinator/node/src/node/takeover, coordinator/daemon/]
  checks: ["bootstrap::", "takeover::", "custom_methods::", "refused_members::", "logins::", "first_process::",
    "pages::running_server", "pages::debian_server"]

rejoin:
  paths: [coordinator/core/src/replica/, coordinator/core/src/timeline, coordinator/node/src/jobs/rewind,
    coordinator/postgres/src/timeline_switch]
  checks: ["rejoin::", "timeline_switch::", "upstream::", "snapshots::", "disks::", "catch_up::", "archive::"]

data directory:
  paths: [coordinator/data-dir/, coordinator/core/src/data_dir/, coordinator/node/src/jobs/reclone,
    coordinator/services/src/quarantine/, coordinator/member/src/evidence, coordinator/member/src/removal,
    coordinator/daemon/src/bin/matriarch-guard/, coordinator/daemon/src/rest/approvals, chaos/src/drill/]
  checks: ["quarantine::", "removal_checks::", "replaced_data_dir::", "deleted_data_dir::", "data_dir_copies::",
    "approvals::", "tablespaces::", "snapshots::", "drill::", "pages::repairs"]

damage:
  paths: [coordinator/page/, coordinator/node/src/jobs/pages/, coordinator/node/src/jobs/catch_up,
    coordinator/data-dir/src/catch_up/, coordinator/core/src/fitness, coordinator/node/src/node/fitness,
    coordinator/postgres/src/fitness, coordinator/postgres/src/page_scan, coordinator/postgres/src/indexes,
    chaos/src/damage/]
  checks: ["catch_up::", "fitness::", "disks::"]

slots:
  paths: [coordinator/core/src/slots/, coordinator/node/src/jobs/slots, coordinator/node/src/node/replication_slots,
    coordinator/postgres/src/slots, config/src/slots]
  checks: ["slots::", "failover_slots::", "disks::", newest-postgres]

backups:
  paths: [coordinator/services/src/backup/, config/src/backup, config/src/drill, config/src/dump, config/src/pgbackrest,
    api/src/backups, coordinator/node/src/jobs/point_in_time, coordinator/core/src/operation/restore,
    coordinator/daemon/src/bin/matriarchctl/commands/backup, coordinator/daemon/src/bin/matriarchctl/commands/restore]
  checks: [backup_, "database_users::", "difficult::", "pages::backups"]

archive:
  paths: [coordinator/services/src/archive/, coordinator/node/src/jobs/archive, coordinator/member/src/archive_commands,
    coordinator/node/src/jobs/skip_restore_command]
  checks: ["archive::", "blocked_replay::", newest-postgres]

pools:
  paths: [coordinator/services/src/pgbouncer/, coordinator/member/src/pgbouncer/, config/src/pgbouncer, config/src/pool_mode]
  checks: [pgbouncer, "applications::", "sessions::", "pages::application", newer-pgbouncer-and-pgbackrest]

services:
  paths: [coordinator/services/, coordinator/postgres/src/declared, config/src/declarations]
  checks: ["services::", "monitor::", "events::", "applications::", "role_settings::", "lasting_problems::",
    "all_symptoms::", "pages::troubleshooting"]

operations:
  paths: [coordinator/core/src/operation/, coordinator/core/src/operator/, dcs/src/operation/]
  checks: ["restart_reinit::", "members::", "pause::", "hooks::", "pages::planned_work"]

upgrade:
  paths: [coordinator/core/src/operation/upgrade, coordinator/node/src/upgrade/, coordinator/node/src/jobs/upgrade,
    coordinator/node/src/node/upgrade, coordinator/postgres/src/upgrade/, coordinator/data-dir/src/upgrade]
  checks: ["upgrade::", "majors::", "difficult::"]

sites:
  paths: [coordinator/core/src/site, coordinator/core/src/partner, coordinator/core/src/followers,
    coordinator/core/src/cluster_, coordinator/core/src/leader/standby_cluster, coordinator/node/src/node/partner,
    coordinator/node/src/node/cluster_, coordinator/services/src/followers/, coordinator/member/src/other_cluster]
  checks: ["sites::", "partner_cluster::", "standby_cluster::"]

certificates and passwords:
  paths: [coordinator/node/src/keyring/, coordinator/node/src/node/keyring, coordinator/core/src/operation/credentials,
    api/src/tls, dcs/src/tls]
  checks: ["tls::", "members::", "logins::"]

store:
  paths: [dcs/src/]
  checks: [embedded, store_, "lost_store_replies::", "pages::stores", newer-etcd]

settings:
  paths: [config/src/, api/src/change/, coordinator/member/src/change/, coordinator/member/src/settings/,
    coordinator/node/src/node/configuration, coordinator/postgres/src/conf, coordinator/postgres/src/parameters]
  checks: [config, "changes::", "hooks::", "generate_config::"]

commands of the daemon:
  paths: [coordinator/daemon/src/commands/]
  checks: ["generate_config::", "doctor::", "config_errors::", "members::", "migration::", "pages::tutorial",
    "pages::from_patroni"]

REST and matriarchctl:
  paths: [api/src/, coordinator/daemon/src/rest/, coordinator/daemon/src/bin/matriarchctl/, chaos/src/demo/]
  checks: ["rest::", "rest_without_login::", "ctl_json::", "openapi::", "patronictl::", "status_page::", "top::",
    "shards::", "all_symptoms::"]

Patroni:
  paths: [dcs/src/json/, config/src/patroni_file, coordinator/daemon/src/commands/from_patroni,
    coordinator/daemon/src/startup/patroni]
  checks: ["with_patroni::", "patronictl::", "store_keys::", "migration::", "pages::from_patroni"]

pages:
  paths: [docs/src/operate/, docs/src/concepts/, docs/src/tutorial.md, chaos/tests/pages/, packaging/]
  checks: ["pages::", "all_symptoms::"]

Kubernetes:
  paths: [packaging/helm/, packaging/kubernetes/, packaging/container/, chaos/kubernetes/,
    coordinator/services/src/kubernetes/, coordinator/daemon/src/commands/container, config/src/pod]
  checks: [manifests, "first_process::"]

harness:
  paths: [chaos/src/]
  checks: ["harness::"]

fault schedules:
  paths: [chaos/src/check/, chaos/src/fault/, chaos/src/run/, chaos/src/scenarios/]
  checks: ["harness::", "schedules::"]
