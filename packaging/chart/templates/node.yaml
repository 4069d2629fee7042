{{- $node := list . "node" }}{{ $guard := list . "guard" -}}
{{- $ownAccount := or (.Values.node.serviceAccount).create (.Values.node.serviceAccount).annotations -}}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "cloister.metadata" $node | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "cloister.selector" $node | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cloister.labels" $node | nindent 8 }}
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false" # the daemon has to move the sandboxes
    spec:
      {{- include "cloister.pod" $node | nindent 6 }}
      {{- if $ownAccount }}
      serviceAccountName: {{ include "cloister.name" . }}-node
      {{- end }}
      containers:
        - ports:
            - {name: node, containerPort: 3004}
            - {name: metrics, containerPort: 3009}
          {{- include "cloister.daemon" $node | nindent 10 }}
---
# The leader creates one such pod on each node. `kubectl drain` evicts it, and waits until the sandboxes have moved.
apiVersion: v1
kind: PodTemplate
metadata: {{- include "cloister.metadata" $guard | nindent 2 }}
template:
  metadata:
    labels: {{- include "cloister.labels" $guard | nindent 6 }}
    annotations: # the leader lifts both while the node is empty
      cluster-autoscaler.kubernetes.io/safe-to-evict: "false"
      karpenter.sh/do-not-disrupt: "true"
  spec:
    {{- include "cloister.pod" $guard | nindent 4 }}
    terminationGracePeriodSeconds: 31536000 # a year, because the drain succeeds when the kubelet kills the guard
    tolerations: [{operator: Exists, effect: NoExecute}]
    containers:
      - resources:
          requests: {cpu: 1m, memory: 16Mi}
        {{- include "cloister.container" $guard | nindent 8 }}
{{- if $ownAccount }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "cloister.metadata" $node | nindent 2 }}
  annotations: {{ toJson .Values.node.serviceAccount.annotations }}
{{- end }}
