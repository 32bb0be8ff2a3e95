{{- define "matriarch.settings" }}
{{- $roles := dict }}
{{- range $name, $role := include "matriarch.roles" . | fromJson }}
  {{- $declared := dict "password_file" (print "/run/secrets/matriarch/" $role.key) }}
  {{- if kindIs "slice" $role.memberOf }}{{ $_ := set $declared "member_of" $role.memberOf }}{{ end }}
  {{- if hasKey $role "connectionLimit" }}{{ $_ := set $declared "connection_limit" $role.connectionLimit }}{{ end }}
  {{- $_ := set $roles $name $declared }}
{{- end }}
{{- $databases := dict }}
{{- range $name, $database := include "matriarch.databases" . | fromJson }}
  {{- $_ := set $databases $name (omit $database "secret") }}
{{- end }}
{{- $pool := dict "port" (ternary 6432 0 .Values.pool.enabled) }}
{{- with .Values.pool.size }}{{ $_ := set $pool "default_pool_size" . }}{{ end }}
{{- with .Values.pool.maxClients }}{{ $_ := set $pool "max_client_conn" . }}{{ end }}
{{- $settings := dict "roles" $roles "databases" $databases "pgbouncer" $pool }}
{{- /* A restored copy has archiving turned off. */}}
{{- $parameters := mergeOverwrite (empty .Values.backup.repository | ternary dict (dict "archive_mode" "on")) .Values.parameters }}
{{- with $parameters }}{{ $_ := set $settings "postgresql" (dict "parameters" .) }}{{ end }}
{{- with .Values.backup }}
  {{- $backup := pick . "repository" "schedule" "retention" "options" }}
  {{- if or .credentials (hasPrefix "s3:" .repository) }}
    {{- $_ := set $backup "credentials_file" "/run/secrets/matriarch-backup/s3.conf" }}
  {{- end }}
  {{- if .repository }}{{ $_ := set $settings "backup" $backup }}{{ end }}
{{- end }}
{{- /* As YAML, a large number would get an exponent. */}}
{{- mergeOverwrite (deepCopy .Values.settings) $settings | toPrettyJson }}
{{- end -}}
# The leader applies these settings to the cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-settings
  labels: {{ include "matriarch.allLabels" $ }}
data:
  settings.yml: |
    {{- include "matriarch.settings" . | nindent 4 }}
