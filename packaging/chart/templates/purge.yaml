{{- $purge := list . "purge" }}
{{- if and (.Values.purge).hosts (lookup "v1" "Namespace" "" "default") }}
{{- fail "purge.hosts deletes data, and works only with `helm template --show-only templates/purge.yaml`" }}
{{- end }}
{{- range (.Values.purge).hosts }}
---
apiVersion: batch/v1
kind: Job
metadata:
  generateName: {{ include "cloister.name" $ }}-purge-
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "cloister.labels" $purge | nindent 4 }}
spec:
  template:
    metadata:
      labels: {{- include "cloister.labels" $purge | nindent 8 }}
    spec:
      {{- include "cloister.pod" $purge | nindent 6 }}
      nodeName: {{ quote . }}
      restartPolicy: Never
      tolerations: [{operator: Exists}]
      containers:
        - env: [{name: CLOISTER_DATA_DIR, value: {{ quote $.Values.node.dataDir }}}]
          {{- include "cloister.container" $purge | nindent 10 }}
{{- end }}
