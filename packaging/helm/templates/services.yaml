# The names by which the members find each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "matriarch.allLabels" $ }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "matriarch.labels" . }}
  ports:
    - {name: postgres, port: 5432}
    - {name: rest, port: 8008}
---
# The leader sets the selector, so give it none here. It does not wait for a readiness probe.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-primary
  labels: {{ include "matriarch.allLabels" $ }}
  {{- with .Values.services.primary.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  publishNotReadyAddresses: true
  ports:
    - {name: postgres, port: 5432}
    - {name: pool, port: 6432}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-replicas
  labels: {{ include "matriarch.allLabels" $ }}
  {{- with .Values.services.replicas.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: {{ .Release.Name | quote }}, role: replica}
  ports:
    - {name: postgres, port: 5432}
