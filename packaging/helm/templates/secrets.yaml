# The pods add the passwords, so that each render of the chart is the same.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "matriarch.allLabels" $ }}
  annotations: {helm.sh/resource-policy: keep}
# Without a key of its own, kubectl apply could remove all keys.
data:
  cluster: {{ .Release.Name | b64enc }}
{{- range $name, $database := include "matriarch.databases" . | fromJson }}
---
# The leader adds password, uri and ca.crt as soon as they work.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $database.secret }}
  labels: {{ include "matriarch.allLabels" $ }}
data:
  host: {{ print $.Release.Name "-primary" | b64enc }}
  port: {{ and $.Values.pool.enabled (eq (toString $database.pool) "transaction") | ternary "6432" "5432" | b64enc }}
  dbname: {{ $name | b64enc }}
  username: {{ $database.owner | b64enc }}
{{- end }}
{{- $passwords := deepCopy .Values.passwords }}
{{- range $role := include "matriarch.roles" . | fromJson }}
  {{- with $role.password }}{{ $_ := set $passwords $role.key . }}{{ end }}
{{- end }}
{{- with $passwords }}
---
# The leader copies these passwords into the Secret of the cluster.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}.passwords
  labels: {{ include "matriarch.allLabels" $ }}
data:
  {{- range $key, $password := . }}
  {{ $key }}: {{ $password | b64enc }}
  {{- end }}
{{- end }}
{{- with .Values.backup.credentials }}
{{- $text := "" }}
{{- range $option, $value := . }}
  {{- /* YAML reads the y and n of pgBackRest as booleans. */}}
  {{- if kindIs "bool" $value }}{{ $value = ternary "y" "n" $value }}{{ end }}
  {{- $text = printf "%s%s=%s\n" $text $option (kindIs "string" $value | ternary $value (toJson $value)) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}.backup
  labels: {{ include "matriarch.allLabels" $ }}
data:
  s3.conf: {{ $text | b64enc }}
{{- end }}
