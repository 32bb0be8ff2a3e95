# The name of the cluster, and of this node in it.
scope: main
name: n1

# The other members and HAProxy connect to this address.
restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.1:8008
  authentication:
    username: matriarch
    password: '#FIXME'

# The members keep the records of the cluster themselves, in this store.
raft:
  data_dir: /var/lib/postgresql/matriarch.raft
  self_addr: 10.0.0.1:2222
  partner_addrs:
  - 10.0.0.2:2222
  - 10.0.0.3:2222
  password: '#FIXME'

# Read only when the cluster is created. Afterwards, use matriarchctl edit-config.
bootstrap:
  dcs:
    synchronous_mode: quorum
    # A commit always waits for a second host, even if all standbys are gone.
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true
      parameters:
        password_encryption: scram-sha-256
      # Who may log in, on all members. After matriarchctl tls on, write hostssl for host.
      pg_hba:
      - local all postgres peer
      - local all all scram-sha-256
      - host all all all scram-sha-256
      - host replication replicator all scram-sha-256
  initdb:
  - data-checksums
  - encoding: UTF8
  - auth: scram-sha-256

# The Postgres server of this node.
postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/postgresql/matriarch
  pgpass: /var/lib/postgresql/matriarch.pgpass
  authentication:
    superuser:
      username: postgres
      password: '#FIXME'
    replication:
      username: replicator
      password: '#FIXME'
