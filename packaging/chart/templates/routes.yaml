{{- $name := include "cloister.name" . }}{{ $domain := include "cloister.routed" . | splitList ":" | first }}
{{- $hosts := dict "api" (print "api." $domain) "proxy" (print "*." $domain) }}
{{- if (.Values.ingress).enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "cloister.metadata" (list . "ingress") | nindent 2 }}
  annotations: {{ toJson (.Values.ingress).annotations }}
spec:
  {{- with (.Values.ingress).className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with (.Values.tls).secretName }}
  tls: [{secretName: {{ quote . }}, hosts: [{{ quote $hosts.proxy }}]}]
  {{- end }}
  rules:
    {{- range $service, $host := $hosts }}
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ $name }}-{{ $service }}, port: {name: {{ $service }}}}
    {{- end }}
{{- end }}
{{- if (.Values.gateway).parentRefs }}
{{- range $service, $host := $hosts }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{- include "cloister.metadata" (list $ $service) | nindent 2 }}
spec:
  parentRefs: {{ toJson ($.Values.gateway).parentRefs }}
  hostnames: [{{ quote $host }}]
  rules:
    - backendRefs: [{name: {{ $name }}-{{ $service }}, port: {{ ternary 3000 3002 (eq $service "api") }}}]
      timeouts: {request: 0s} # commands stream their output
{{- end }}
{{- end }}
