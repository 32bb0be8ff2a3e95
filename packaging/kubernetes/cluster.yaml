# Written by packaging/write-manifests from the Helm chart.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
    - ports: [{port: 5432}, {port: 6432}, {port: 8008}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
---
# The pods add the passwords, so that each render of the chart is the same.
apiVersion: v1
kind: Secret
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
  annotations: {helm.sh/resource-policy: keep}
# Without a key of its own, kubectl apply could remove all keys.
data:
  cluster: ZGI=
---
# The leader adds password, uri and ca.crt as soon as they work.
apiVersion: v1
kind: Secret
metadata:
  name: db-app
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
data:
  host: ZGItcHJpbWFyeQ==
  port: NTQzMg==
  dbname: YXBw
  username: YXBw
---
# The leader applies these settings to the cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: db-settings
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
data:
  settings.yml: |
    {
      "databases": {
        "app": {
          "extensions": [],
          "owner": "app"
        }
      },
      "pgbouncer": {
        "port": 6432
      },
      "roles": {
        "app": {
          "password_file": "/run/secrets/matriarch/role.app.1"
        }
      }
    }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
rules:
  # The leader writes its name into the selector.
  - apiGroups: [""]
    resources: [services]
    resourceNames: [db-primary]
    verbs: [get, patch]
  # For the label role, and to make the kubelet update the mounts.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [db-0, db-1, db-2, db-3, db-4, db-5, db-6, db-7, db-8]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [db-settings]
    verbs: [get]
  # The leader writes its verdict on new values.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [db-proposal]
    verbs: [get, patch]
  # The pods add the passwords and the URIs.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [db, db-app]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [db.passwords]
    verbs: [get]
  # To tell a pod that was scaled down from one that has failed.
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [db]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: db}
subjects:
  - {kind: ServiceAccount, name: db}
---
# The names by which the members find each other.
apiVersion: v1
kind: Service
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
  ports:
    - {name: postgres, port: 5432}
    - {name: rest, port: 8008}
---
# The leader sets the selector, so give it none here. It does not wait for a readiness probe.
apiVersion: v1
kind: Service
metadata:
  name: db-primary
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
spec:
  publishNotReadyAddresses: true
  ports:
    - {name: postgres, port: 5432}
    - {name: pool, port: 6432}
---
apiVersion: v1
kind: Service
metadata:
  name: db-replicas
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
spec:
  selector: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", role: replica}
  ports:
    - {name: postgres, port: 5432}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
  labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db", app.kubernetes.io/component: database, app.kubernetes.io/version: "0.1.0", app.kubernetes.io/managed-by: Helm}
spec:
  replicas: 3
  serviceName: db
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: database
        app.kubernetes.io/instance: db
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: matriarch
        app.kubernetes.io/version: 0.1.0
    spec:
      serviceAccountName: db
      # Time for a checkpoint and a switchover.
      terminationGracePeriodSeconds: 600
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # While a node is drained, its pod waits. Beside another member, one node would have the majority.
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: "db"}
      containers:
        - name: postgres
          image: localhost/matriarch:0.1.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - matriarch
            - container
          env:
            - {name: MATRIARCH_STATEFULSET, value: "db"}
            - name: MATRIARCH_CONFIGURATION
              value: '{"log":{"deduplicate_heartbeat_logs":true},"postgresql":{"parameters":{"unix_socket_directories":"/run/postgresql"},"use_unix_socket":true}}'
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: pool, containerPort: 6432}
            - {name: rest, containerPort: 8008}
            - {name: raft, containerPort: 2222}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
          readinessProbe:
            httpGet: {path: "/readiness?lag=256MB", port: rest}
            periodSeconds: 2
            timeoutSeconds: 2
          # Fails only if the daemon hangs, not during a recovery or a copy.
          livenessProbe:
            httpGet: {path: /liveness, port: rest}
            initialDelaySeconds: 60
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          # The standbys' Service sends no more clients when Postgres stops.
          lifecycle:
            preStop:
              exec: {command: [sleep, "2"]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql}
            - {name: passwords, mountPath: /run/secrets/matriarch, readOnly: true}
            - {name: backup-keys, mountPath: /run/secrets/matriarch-backup, readOnly: true}
            - {name: settings, mountPath: /etc/matriarch-settings, readOnly: true}
            - {name: config, mountPath: /etc/matriarch}
            - {name: sockets, mountPath: /run/postgresql}
            - {name: shm, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Optional, because a pod with data has the passwords in its volume too.
        - {name: passwords, secret: {secretName: db, optional: true, defaultMode: 288}}
        - {name: backup-keys, secret: {secretName: db.backup, optional: true, defaultMode: 288}}
        - {name: settings, configMap: {name: db-settings}}
        - {name: config, emptyDir: {medium: Memory}}
        - {name: sockets, emptyDir: {medium: Memory}}
        - {name: shm, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
