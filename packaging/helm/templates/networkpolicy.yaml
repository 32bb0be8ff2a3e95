{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "matriarch.allLabels" $ }}
spec:
  podSelector:
    matchLabels: {{ include "matriarch.labels" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "matriarch.labels" . }}
    - ports: [{port: 5432}, {port: 6432}, {port: 8008}]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
