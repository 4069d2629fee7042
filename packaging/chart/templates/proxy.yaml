{{- $proxy := list . "proxy" -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "cloister.metadata" $proxy | nindent 2 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  selector:
    matchLabels: {{- include "cloister.selector" $proxy | nindent 6 }}
  template:
    metadata:
      labels: {{- include "cloister.labels" $proxy | nindent 8 }}
    spec:
      {{- include "cloister.pod" $proxy | nindent 6 }}
      containers:
        - ports:
            - {name: proxy, containerPort: 3002}
            - {name: metrics, containerPort: 3009}
          {{- include "cloister.daemon" $proxy | nindent 10 }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- include "cloister.volumes" $proxy | nindent 8 }}
