apiVersion: v1
kind: Service
metadata: {{- include "cloister.metadata" (list . "servers") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # servers need each other to become ready
  selector: {{- include "cloister.selector" (list . "server") | nindent 4 }}
  ports:
    - {name: cluster, port: 3003}
    - {name: store, port: 3008}
{{- range $name, $role := dict "api" "server" "proxy" "proxy" }}
{{- $own := get $.Values $role }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "cloister.metadata" (list $ $name) | nindent 2 }}
  annotations: {{ toJson $own.service.annotations }}
spec:
  type: {{ $own.service.type }}
  selector: {{- include "cloister.selector" (list $ $role) | nindent 4 }}
  ports:
    - name: {{ $name }}
      port: {{ if include "cloister.podTLS" $ }}{{ (split ":" $.Values.domain)._1 | default 443 }}{{ else }}{{ ternary 3000 3002 (eq $name "api") }}{{ end }}
      targetPort: {{ $name }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "cloister.metadata" (list $ $role) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "cloister.selector" (list $ $role) | nindent 6 }}
{{- end }}
