# Merged into the configuration of each pod. A change restarts the pods one by one.
# The section bootstrap is read only when the cluster is created. Afterwards, use matriarchctl edit-config.
bootstrap:
  dcs:
    postgresql:
      parameters:
        max_connections: 100
log:
  deduplicate_heartbeat_logs: true
# With peer authentication, a changed password does not lock the daemon out. Keep "local all postgres peer" in pg_hba.
postgresql:
  use_unix_socket: true
  parameters:
    unix_socket_directories: /run/postgresql
