apiVersion: v1
kind: ServiceAccount
metadata: {name: db}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: db}
rules:
  # The leader writes its name into the selector.
  - apiGroups: [""]
    resources: [services]
    resourceNames: [db-primary]
    verbs: [get, patch]
  # For the label role. Add names if you have more than nine pods.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [db-0, db-1, db-2, db-3, db-4, db-5, db-6, db-7, db-8]
    verbs: [get, patch]
  # To tell a pod that was scaled down from one that has failed.
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [db]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: db}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: db}
subjects:
  - {kind: ServiceAccount, name: db}
