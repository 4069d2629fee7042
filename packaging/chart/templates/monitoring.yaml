{{- $metrics := list . "metrics" }}
{{- $metadata := merge (include "cloister.metadata" $metrics | fromYaml) (dict "labels" (.Values.monitoring).labels) -}}
apiVersion: v1
kind: Service
metadata: {{- include "cloister.metadata" $metrics | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    cloister.dev/cluster: {{ include "cloister.name" . }}
  ports: [{name: metrics, port: 3009, targetPort: metrics}]
{{- if (.Values.monitoring).serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{ toJson $metadata }}
spec:
  jobLabel: cloister.dev/cluster
  selector:
    matchLabels: {{- include "cloister.selector" $metrics | nindent 6 }}
  endpoints: [{port: metrics}]
{{- end }}
{{- if (.Values.monitoring).alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ toJson $metadata }}
spec: {{- .Files.Get "monitoring/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if (.Values.monitoring).dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{ merge $metadata (dict "labels" (dict "grafana_dashboard" "1")) | toJson }}
data:
  cloister.json: {{ .Files.Get "monitoring/dashboard.json" | quote }}
{{- end }}
