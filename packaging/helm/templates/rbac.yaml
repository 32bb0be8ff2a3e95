{{- $name := .Release.Name -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ include "matriarch.allLabels" $ }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ include "matriarch.allLabels" $ }}
rules:
  # The leader writes its name into the selector.
  - apiGroups: [""]
    resources: [services]
    resourceNames: [{{ $name }}-primary]
    verbs: [get, patch]
  # For the label role, and to make the kubelet update the mounts.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [{{ range $number := until (max 9 (int .Values.members) | int) }}{{ if $number }}, {{ end }}{{ $name }}-{{ $number }}{{ end }}]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-settings]
    verbs: [get]
  # The leader writes its verdict on new values.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-proposal]
    verbs: [get, patch]
  # The pods add the passwords and the URIs.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}{{ range include "matriarch.databases" . | fromJson }}, {{ .secret }}{{ end }}]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}.passwords]
    verbs: [get]
  # To tell a pod that was scaled down from one that has failed.
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ $name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ include "matriarch.allLabels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}}
