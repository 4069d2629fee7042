{{- $server := list . "server" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "cloister.metadata" $server | nindent 2 }}
spec:
  replicas: {{ .Values.server.replicas }}
  serviceName: {{ include "cloister.name" . }}-servers
  podManagementPolicy: Parallel # one server alone has no quorum
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "cloister.selector" $server | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cloister.labels" $server | nindent 8 }}
    spec:
      {{- include "cloister.pod" $server | nindent 6 }}
      serviceAccountName: {{ include "cloister.name" . }}-server
      containers:
        - ports:
            - {name: api, containerPort: 3000}
            - {name: cluster, containerPort: 3003}
            - {name: store, containerPort: 3008}
            - {name: metrics, containerPort: 3009}
          {{- include "cloister.daemon" $server | nindent 10 }}
      volumes: {{- include "cloister.volumes" $server | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.server.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.server.storage.size }}}
