{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (include "matriarch.allLabels" . | fromYaml) .Values.podMonitor.labels | toJson }}
spec:
  selector:
    matchLabels: {{ include "matriarch.labels" . }}
  jobLabel: app.kubernetes.io/name
  podMetricsEndpoints:
    - port: rest
      interval: 15s
      # The rules group by scope, and two namespaces may use the same name.
      metricRelabelings:
        - {sourceLabels: [namespace, scope], separator: /, targetLabel: scope}
{{- end }}
