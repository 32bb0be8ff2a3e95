apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 3
  serviceName: db
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db}
  template:
    metadata:
      labels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db}
    spec:
      serviceAccountName: db
      enableServiceLinks: false
      # Time for a checkpoint and a switchover.
      terminationGracePeriodSeconds: 600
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
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db}
      containers:
        - name: postgres
          image: matriarch
          args: [matriarch, container]
          env:
            - {name: MATRIARCH_STATEFULSET, value: db}
          envFrom:
            - configMapRef: {name: db-config}
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: pool, containerPort: 6432}
            - {name: rest, containerPort: 8008}
            - {name: raft, containerPort: 2222}
          # A CPU limit would throttle the thread that renews the lease. The settings of Postgres fit the memory limit.
          resources:
            requests: {cpu: 100m, memory: 1Gi}
            limits: {memory: 1Gi}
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
          # The replicas' Service sends no more clients when Postgres stops.
          lifecycle:
            preStop:
              exec: {command: [sleep, "2"]}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql}
            - {name: secret, mountPath: /run/secrets/matriarch, readOnly: true}
            - {name: config, mountPath: /etc/matriarch}
            - {name: sockets, mountPath: /run/postgresql}
            - {name: shm, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Optional, so that the pod starts, and its log says what is missing.
        - {name: secret, secret: {secretName: db, optional: true, defaultMode: 0440}}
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
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db}
