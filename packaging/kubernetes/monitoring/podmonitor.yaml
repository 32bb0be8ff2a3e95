apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: matriarch}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: matriarch}
  jobLabel: app.kubernetes.io/name
  podMetricsEndpoints:
    - port: rest
      interval: 15s
      # The rules group by scope, and two namespaces may use the same name.
      metricRelabelings:
        - {sourceLabels: [namespace, scope], separator: /, targetLabel: scope}
