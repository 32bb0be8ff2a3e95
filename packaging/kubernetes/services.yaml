# The names by which the members find each other.
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db}
  ports:
    - {name: postgres, port: 5432}
    - {name: rest, port: 8008}
---
# The leader sets the selector, so give it none here. It does not wait for a readiness probe.
apiVersion: v1
kind: Service
metadata: {name: db-primary}
spec:
  publishNotReadyAddresses: true
  ports:
    - {name: postgres, port: 5432}
    - {name: pool, port: 6432}
---
apiVersion: v1
kind: Service
metadata: {name: db-replicas}
spec:
  selector: {app.kubernetes.io/name: matriarch, app.kubernetes.io/instance: db, role: replica}
  ports:
    - {name: postgres, port: 5432}
