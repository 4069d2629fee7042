image:
  # Where you pushed the result of `make image`.
  repository: cloister
  # A tag or a digest. The default is the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The API is api.DOMAIN, and a sandbox's port is PORT-ID.DOMAIN. An Ingress or a Gateway needs it.
domain: ""
# The DNS suffix of the Kubernetes cluster.
clusterDomain: cluster.local
# Omit the user and group IDs of unprivileged pods, as OpenShift requires.
platformAssignsIDs: false

# Settings for all pods, such as {max-timeout: 48h}. See docs/reference/config.md. Each role below has its own too.
settings: {}
# A Secret with more settings as variables, such as CLOISTER_S3_SECRET_KEY.
settingsSecret: ""

server:
  # 1, 3 or 5. An upgrade cannot lower it.
  replicas: 3
  storage:
    size: 20Gi
    className: ""
  serviceAccount:
    annotations: {}
  service:
    type: ClusterIP
    annotations: {}
  settings: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  # The default prefers one server per host.
  affinity: {}
  priorityClassName: ""

node:
  # A directory on the host. The binary is stored next to it, in DATADIR-bin.
  dataDir: /var/lib/cloister
  # Sandboxes cannot reach these ranges. Add your pod and Service ranges if they are not private.
  networkDeny: [10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16]
  # Also deny the addresses of the Kubernetes API.
  denyKubernetesAPI: true
  # With either value, nodes get their own service account instead of the namespace's default one.
  serviceAccount:
    create: false
    annotations: {}
  settings: {}
  # Sandboxes run outside the pod, so limits have no effect on them. Requests keep other pods from claiming their capacity.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

proxy:
  replicas: 2
  service:
    type: ClusterIP
    annotations: {}
  settings: {}
  resources:
    requests: {cpu: 100m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

tls:
  # A TLS Secret for *.DOMAIN, such as one from cert-manager. An Ingress uses it. Without an Ingress or a Gateway, the pods do, on port 443.
  secretName: ""
  # A ConfigMap with the PEM files of private CAs, which servers, proxies and `helm test` then trust.
  caConfigMap: ""

ingress:
  enabled: false
  className: ""
  annotations: {}

gateway:
  # The Gateways of the HTTPRoutes, such as [{name: public, namespace: gateways}].
  parentRefs: []

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: false
  alerts: false
  # A ConfigMap that Grafana's sidecar loads.
  dashboard: false
  labels: {}

purge:
  # The hosts for the Jobs of templates/purge.yaml, which kill all sandboxes and delete node.dataDir after an uninstall.
  hosts: []
