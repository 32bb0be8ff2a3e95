{{- /* Lets Helm hear the leader's verdict: on the values before an upgrade changes anything, and on the result. */}}
{{- define "matriarch.hook" -}}
# The selectors of the cluster must not match.
labels: {app.kubernetes.io/name: matriarch-hook, app.kubernetes.io/part-of: {{ quote .name }}}
annotations:
  helm.sh/hook: {{ .events }}
  helm.sh/hook-weight: {{ quote .weight }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- if .Values.members }}
{{- $name := .Release.Name }}
{{- $shared := include "matriarch.hook" (dict "name" $name "events" "pre-upgrade,post-install,post-upgrade,post-rollback" "weight" 0) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-proposal
  {{- $shared | nindent 2 }}
data:
  memory: {{ include "matriarch.bytes" (dig "limits" "memory" "" .Values.resources) | quote }}
  settings.yml: |
    {{- include "matriarch.settings" . | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-hook
  {{- $shared | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-hook
  {{- $shared | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-proposal], verbs: [get, patch]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-hook
  {{- include "matriarch.hook" (dict "name" $name "events" "pre-upgrade,post-install,post-upgrade,post-rollback" "weight" 1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hook}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-hook}
{{- range $phase, $events := dict "check" "pre-upgrade" "install" "post-install" "apply" "post-upgrade,post-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $phase }}
  {{- include "matriarch.hook" (dict "name" $name "events" $events "weight" 2) | nindent 2 }}
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ merge (dict "app.kubernetes.io/name" "matriarch-hook" "sidecar.istio.io/inject" "false") $.Values.podLabels | toJson }}
    spec:
      serviceAccountName: {{ $name }}-hook
      restartPolicy: Never
      {{- include "matriarch.podBasics" $ | nindent 6 }}
      containers:
        - name: verdict
          {{- include "matriarch.containerBasics" $ | nindent 10 }}
          args: [matriarch, helm-hook, {{ quote $name }}, {{ $phase }}]
          resources:
            requests: {cpu: 10m}
            limits: {memory: 128Mi}
{{- end }}
{{- end }}
