# Kubernetes in the manual describes these values. Changes are applied to the running cluster, without a restart of the
# pods, unless the comment says otherwise.

# The number of pods: at least 3, or 0 to stop the cluster.
members: 3

# The settings of Postgres fit the memory limit. Set no CPU limit: it would throttle the renewal of the lease.
# A change restarts the pods one by one.
resources:
  requests: {cpu: 100m}
  limits: {memory: 1Gi}

# Kubernetes does not let these change. See "Enlarge the volumes" in the manual.
storage:
  size: 10Gi
  # Empty: the default storage class.
  className: ""
  # More volumes for each pod, for WAL or tablespaces, such as wal: {size: 5Gi, mountPath: /wal}.
  extra: {}

# Parameters of Postgres, such as work_mem: 16MB. If one needs a restart, the members restart one by one.
parameters: {}

# Each database gets a Secret RELEASE-NAME with its URI. Its owner is a role of the same name, unless you set owner.
# It admits only its owner and those that you list in its roles. A database that is removed here is not dropped.
# With pool: transaction, its URI leads through PgBouncer, and no statement fails in a switchover.
databases:
  app:
    extensions: []

# More roles, and the passwords of any. A password is random unless you set password. Raise passwordVersion to get a
# new random one. A role that only reads: report: {memberOf: [pg_read_all_data], connectionLimit: 5}.
roles: {}

# The members' own passwords: superuser, replication, restapi and raft. Those that are not set are random.
passwords: {}

pool:
  # Each pod runs PgBouncer on port 6432.
  enabled: true
  # Connections to Postgres from each pod, for one role and database with transaction pooling. By default, it depends
  # on max_connections.
  size: null
  maxClients: null

backup:
  # s3://BUCKET/PATH, or a directory below /backups if you set claim. Empty: no backups.
  repository: ""
  # The keys and the endpoint, as options of pgBackRest. To keep them out of Git, leave this empty, and create the
  # Secret RELEASE.backup with these lines in its key s3.conf.
  credentials: {}
  # A claim with ReadWriteMany, which is mounted at /backups. A change restarts the pods one by one.
  claim: ""
  # Other options of pgBackRest.
  options: {}
  schedule: 0 2 * * *
  retention: 14d

# A new cluster begins with the data of these backups. It uses backup.credentials. A pod that has data ignores this.
restore:
  from: ""
  # The release that has made the backups, if it had another name.
  release: ""
  # A time with its zone, an LSN or point:NAME. Empty: the end of the archive.
  to: ""
  # True if that cluster is lost, and this one takes over its backups. False: this is a copy.
  replace: false

networkPolicy:
  # Only the members reach the store.
  enabled: true
  # The peers that may reach Postgres, the pool and the REST API, such as podSelector: {matchLabels: {app: shop}}.
  # Include Prometheus. Empty: all.
  clients: []

# Annotations of the Services for applications, such as those for an internal load balancer or for DNS.
services:
  primary: {annotations: {}}
  replicas: {annotations: {}}

# Annotations of the pods' ServiceAccount, such as the IAM role for backups.
serviceAccount: {annotations: {}}

# For the Prometheus Operator. Give it the labels that your Prometheus selects.
podMonitor: {enabled: false, labels: {}}

# Any other settings of the cluster, as for matriarchctl edit-config.
settings: {}

# A change of the following values restarts the pods one by one.

# Merged into the configuration file of each pod, such as matriarch.users.
node: {}

image:
  repository: localhost/matriarch
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The user and group of the pods. Choose it before the installation. On OpenShift, which chooses it, set null.
userID: 999

# With fewer nodes, a pod waits, and does not share one with another member. For a trial on one node, set 1.
minNodes: 3

nodeSelector: {}
affinity: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
