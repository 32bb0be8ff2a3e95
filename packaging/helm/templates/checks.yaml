{{- /* Refuses the values that cannot work, before anything is changed. */}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" .Release.Name) }}
  {{- fail "the name of the release is that of a Service too: use at most 40 letters, digits and dashes" }}
{{- end }}

{{- if has (int .Values.members) (list 1 2) }}
  {{- fail (printf "members is %v, but the store needs 3 pods: set at least 3, or 0 to stop the cluster" .Values.members) }}
{{- end }}

{{- $limit := dig "limits" "memory" "" .Values.resources }}
{{- if not $limit }}
  {{- fail "resources.limits.memory is missing, so Postgres would be sized for the whole node: set it" }}
{{- end }}
{{- if lt (include "matriarch.bytes" $limit | int64) 268435456 }}
  {{- fail (printf "resources.limits.memory is %s, but Postgres, the pool and the daemon need at least 256Mi: raise it" $limit) }}
{{- end }}
{{- $buffers := .Values.parameters.shared_buffers | default (dig "postgresql" "parameters" "shared_buffers" "" .Values.settings) }}
{{- if and $buffers (ge (include "matriarch.bytes" $buffers | int64) (include "matriarch.bytes" $limit | int64)) }}
  {{- fail (printf "shared_buffers is %v, which does not fit into resources.limits.memory of %s: lower the one, or raise the other" $buffers $limit) }}
{{- end }}

{{- range $name, $_ := include "matriarch.roles" . | fromJson }}
  {{- if or (hasPrefix "pg_" $name) (has $name (list "postgres" "replicator" "public" "none")) }}
    {{- fail (printf "the role %s is reserved: choose another name or owner" $name) }}
  {{- end }}
{{- end }}

{{- range $repository := list .Values.backup.repository .Values.restore.from }}
  {{- if and (hasPrefix "/" $repository) (not $.Values.backup.claim) }}
    {{- fail (printf "%s is a directory, so all pods need a shared volume: set backup.claim" $repository) }}
  {{- end }}
{{- end }}

{{- with .Values.restore }}
  {{- $is_original := eq (trimSuffix "/" .from) (trimSuffix "/" $.Values.backup.repository) }}
  {{- if and .from $is_original (not .replace) (has .release (list "" $.Release.Name)) }}
    {{- fail "this copy would overwrite the backups of the original: change backup.repository, or if the original is lost, set restore.replace" }}
  {{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- $size := (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
  {{- if ne (include "matriarch.bytes" $size) (include "matriarch.bytes" $.Values.storage.size) }}
    {{- fail (printf "storage.size was %s, and Kubernetes does not let it change: follow \"Enlarge the volumes\" in the manual" $size) }}
  {{- end }}
{{- end }}
