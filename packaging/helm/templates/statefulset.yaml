{{- $name := .Release.Name }}
{{- $labels := include "matriarch.labels" . }}
{{- /* With peer authentication, a changed password does not lock the daemon out. */}}
{{- $postgresql := dict "use_unix_socket" true "parameters" (dict "unix_socket_directories" "/run/postgresql") }}
{{- $node := mergeOverwrite (dict "log" (dict "deduplicate_heartbeat_logs" true) "postgresql" $postgresql) .Values.node -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "matriarch.allLabels" $ }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ $name }}
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{- merge (include "matriarch.allLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      # Time for a checkpoint and a switchover.
      terminationGracePeriodSeconds: 600
      {{- include "matriarch.podBasics" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # While a node is drained, its pod waits. Beside another member, one node would have the majority.
          minDomains: {{ .Values.minNodes }}
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ $labels }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $labels }}
      containers:
        - name: postgres
          {{- include "matriarch.containerBasics" . | nindent 10 }}
          args:
            - matriarch
            - container
            {{- with .Values.restore }}
            {{- if .from }}
            - {{ print "--restore-from=" .from | quote }}
            {{- if or $.Values.backup.credentials (hasPrefix "s3:" .from) }}
            - --credentials-file=/run/secrets/matriarch-backup/s3.conf
            {{- end }}
            {{- with .release }}
            - {{ print "--stanza=" . | quote }}
            {{- end }}
            {{- with .to }}
            - {{ print "--to=" . | quote }}
            {{- end }}
            {{- if .replace }}
            - --replace
            {{- end }}
            {{- end }}
            {{- end }}
          env:
            - {name: MATRIARCH_STATEFULSET, value: {{ quote $name }}}
            - name: MATRIARCH_CONFIGURATION
              {{- /* Kubernetes would expand $(NAME). */}}
              value: {{ toJson $node | replace "$" "$$" | toYaml }}
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: pool, containerPort: 6432}
            - {name: rest, containerPort: 8008}
            - {name: raft, containerPort: 2222}
          resources: {{- toYaml .Values.resources | nindent 12 }}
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
            {{- range $volume, $extra := .Values.storage.extra }}
            - {name: {{ $volume }}, mountPath: {{ quote $extra.mountPath }}}
            {{- end }}
            {{- if .Values.backup.claim }}
            - {name: backups, mountPath: /backups}
            {{- end }}
            - {name: passwords, mountPath: /run/secrets/matriarch, readOnly: true}
            - {name: backup-keys, mountPath: /run/secrets/matriarch-backup, readOnly: true}
            - {name: settings, mountPath: /etc/matriarch-settings, readOnly: true}
            - {name: config, mountPath: /etc/matriarch}
            - {name: sockets, mountPath: /run/postgresql}
            - {name: shm, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
      volumes:
        {{- with .Values.backup.claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        # Optional, because a pod with data has the passwords in its volume too.
        - {name: passwords, secret: {secretName: {{ $name }}, optional: true, defaultMode: 288}}
        - {name: backup-keys, secret: {secretName: {{ $name }}.backup, optional: true, defaultMode: 288}}
        - {name: settings, configMap: {name: {{ $name }}-settings}}
        - {name: config, emptyDir: {medium: Memory}}
        - {name: sockets, emptyDir: {medium: Memory}}
        - {name: shm, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    {{- $claims := list (merge (dict "name" "data") .Values.storage) }}
    {{- range $volume, $extra := .Values.storage.extra }}{{ $claims = append $claims (merge (dict "name" $volume) $extra) }}{{ end }}
    {{- range $claims }}
    - metadata: {name: {{ .name }}}
      spec:
        {{- with .className }}
        storageClassName: {{ quote . }}
        {{- end }}
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ .size }}}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ include "matriarch.allLabels" $ }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
