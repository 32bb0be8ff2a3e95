{{- define "matriarch.labels" -}}
{app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{/* The labels of each object. Those above select the pods, and cannot change. */}}
{{- define "matriarch.allLabels" -}}
{{- $version := regexReplaceAll "[^-\\w.].*" (.Values.image.tag | default .Chart.AppVersion) "" | trunc 63 | trimAll "-_." -}}
{app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: {{ .Release.Name | quote }}, app.kubernetes.io/component: database, app.kubernetes.io/version: {{ quote $version }}, app.kubernetes.io/managed-by: {{ .Release.Service }}}
{{- end }}

{{/* What a pod of the chart needs to be scheduled and admitted. */}}
{{- define "matriarch.podBasics" -}}
enableServiceLinks: false
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {name: {{ quote . }}}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- with .Values.userID }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "matriarch.containerBasics" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The databases as JSON, each with its owner, its extensions, its pool if set, and the name of its Secret. */}}
{{- define "matriarch.databases" }}
{{- $all := dict }}
{{- range $name, $database := .Values.databases }}
  {{- $database = $database | default dict }}
  {{- $secret := printf "%s-%s" $.Release.Name (replace "_" "-" $name) }}
  {{- $extensions := $database.extensions | default list }}
  {{- $_ := set $all $name (dict "owner" ($database.owner | default $name) "extensions" $extensions "secret" $secret) }}
  {{- if kindIs "slice" $database.roles }}{{ $_ := set (get $all $name) "roles" $database.roles }}{{ end }}
  {{- with $database.pool }}{{ $_ := set (get $all $name) "pool" . }}{{ end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* The roles as JSON, each with the key of its password in the cluster's Secret, and its password if it is set. */}}
{{- define "matriarch.roles" }}
{{- $names := keys .Values.roles }}
{{- range include "matriarch.databases" . | fromJson }}{{ $names = append $names .owner }}{{ end }}
{{- $all := dict }}
{{- range $name := $names }}
  {{- $role := get $.Values.roles $name | default dict }}
  {{- $key := printf "role.%s.%d" $name ($role.passwordVersion | default 1 | int) }}
  {{- $_ := set $all $name (merge (dict "key" $key) (pick $role "password" "memberOf" "connectionLimit")) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* The bytes of a size of Kubernetes or Postgres. A plain number counts blocks, as in shared_buffers. */}}
{{- define "matriarch.bytes" }}
{{- $text := kindIs "string" . | ternary . (toJson .) | nospace }}
{{- $units := dict "" 8192 "B" 1 "K" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 }}
{{- $factor := 1 }}
{{- range $kubernetes := list "Ki" "Mi" "Gi" "Ti" }}
  {{- $factor = mul $factor 1024 }}
  {{- $_ := set $units $kubernetes $factor }}
  {{- $_ := set $units ($kubernetes | replace "i" "B" | replace "K" "k") $factor }}
{{- end }}
{{- mulf (regexFind "^[0-9.]*" $text) (get $units (regexFind "[a-zA-Z]*$" $text)) | int64 }}
{{- end }}
