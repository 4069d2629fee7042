{{/* Helm deletes a key that a values file leaves empty. Parentheses, as in (.Values.tls).secretName, tolerate that. */}}

{{/* The prefix of all names. A StatefulSet's name has at most 52 characters. */}}
{{- define "cloister.name" -}}
{{ ternary .Release.Name (print .Release.Name "-cloister") (contains "cloister" .Release.Name) | trunc 40 | trimSuffix "-" }}
{{- end }}

{{/* The name that resolves to all servers, ready or not. */}}
{{- define "cloister.servers" -}}
{{ include "cloister.name" . }}-servers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Not empty if an Ingress or a Gateway receives the clients. */}}
{{- define "cloister.routed" -}}
{{ if or (.Values.ingress).enabled (.Values.gateway).parentRefs }}{{ required "an Ingress or a Gateway needs the value domain" .Values.domain }}{{ end }}
{{- end }}

{{/* Not empty if the pods terminate TLS themselves. */}}
{{- define "cloister.podTLS" -}}
{{ if and (or (.Values.tls).secretName (.Values.settings).acme) (not (include "cloister.routed" .)) }}{{ required "TLS needs the value domain" .Values.domain }}{{ end }}
{{- end }}

{{/* The remaining templates take a list: the root context and a component. */}}

{{- define "cloister.selector" -}}
cloister.dev/cluster: {{ include "cloister.name" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "cloister.labels" -}}
{{ include "cloister.selector" . }}
app.kubernetes.io/name: cloister
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- end }}

{{- define "cloister.metadata" -}}
name: {{ include "cloister.name" (first .) }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "cloister.labels" . | nindent 2 }}
{{- end }}

{{/* The URL of the component api or proxy for clients. */}}
{{- define "cloister.url" -}}
{{- $ := first . }}{{ $api := eq (last .) "api" }}
{{- if or (include "cloister.routed" $) (include "cloister.podTLS" $) -}}
https://{{ ternary "api" "sandbox" $api }}.{{ $.Values.domain }}
{{- else -}}
http://{{ include "cloister.name" $ }}-{{ last . }}.{{ $.Release.Namespace }}.svc:{{ ternary 3000 3002 $api }}
{{- end }}
{{- end }}

{{- define "cloister.pod" -}}
{{- $ := first . }}{{ $role := last . -}}
enableServiceLinks: false # their variables would look like settings
automountServiceAccountToken: {{ eq $role "server" }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- if has $role (list "node" "purge") }}
hostNetwork: true
hostPID: true
hostIPC: true
dnsPolicy: ClusterFirstWithHostNet
{{- else }}
securityContext:
  runAsNonRoot: true
  {{- if not $.Values.platformAssignsIDs }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- if has $role (list "server" "node" "proxy") }}
{{- $own := get $.Values $role }}
{{- $grace := 60 }}{{ $tolerations := $own.tolerations | default list }}
{{- if eq $role "node" }}
{{- $deadline := get (mergeOverwrite (dict "shutdown-deadline" "90s") ($.Values.settings | default dict) ($own.settings | default dict)) "shutdown-deadline" }}
{{- $grace = toDate "2006Z07" "1970Z" | mustDateModify (toString $deadline) | unixEpoch | add $grace }}
{{- range list "karpenter.sh/disrupted" "karpenter.sh/disruption" }}{{/* Karpenter would evict the daemon that drains the node. */}}
{{- $tolerations = append $tolerations (dict "key" . "operator" "Exists" "effect" "NoSchedule") }}
{{- end }}
{{- end }}
terminationGracePeriodSeconds: {{ $grace }}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") ($own.nodeSelector | default dict) | toJson }}
tolerations: {{ toJson $tolerations }}
priorityClassName: {{ quote $own.priorityClassName }}
{{- if $own.affinity }}
affinity: {{ toJson $own.affinity }}
{{- else if ne $role "node" }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "cloister.selector" . | nindent 14 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "cloister.container" -}}
{{- $ := first . }}{{ $role := last . -}}
name: {{ $role }}
{{- $tag := $.Values.image.tag | default $.Chart.AppVersion }}
image: {{ print $.Values.image.repository (ternary "@" ":" (hasPrefix "sha256:" $tag)) $tag | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
{{- if ne $role "test" }}
args:
  - pod
  - {{ $role }}
  - --release={{ include "cloister.name" $ }}
  - --server={{ include "cloister.servers" $ }}:3003
  {{- if eq $role "server" }}
  - --servers={{ $.Values.server.replicas }}
  {{- end }}
{{- end }}
{{- if has $role (list "node" "purge") }}
securityContext: {privileged: true, runAsUser: 0, runAsGroup: 0}
{{- else }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
{{- end }}

{{/* What the containers of servers, nodes and proxies have in common. */}}
{{- define "cloister.daemon" -}}
{{- $ := first . }}{{ $role := last . }}{{ $own := get $.Values $role -}}
{{ include "cloister.container" . }}
resources: {{ toJson $own.resources }}
startupProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 20, timeoutSeconds: 10, failureThreshold: 6}
readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 5}
{{- with $.Values.settingsSecret }}
envFrom: [secretRef: {name: {{ quote . }}}]
{{- end }}
{{- $settings := dict "metrics-addr" ":3009" "domain" ($.Values.domain | default "") }}
{{- if eq $role "node" }}
{{- $deny := ternary (append $own.networkDeny "$(API_ADDRESSES)") $own.networkDeny $own.denyKubernetesAPI }}
{{- $settings = merge $settings (dict "data-dir" $own.dataDir "node-address" "$(HOST_IP)" "network-deny" (print (join "," $deny) ",")) }}
{{- else }}
{{- $settings = merge $settings (dict "data-dir" "/data/cloister" "public-proxy-url" (include "cloister.url" (list $ "proxy"))) }}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
{{- if ($.Values.tls).caConfigMap }}
  - {name: ca, mountPath: /etc/pki/tls/certs} # Go trusts each file in this directory
{{- end }}
{{- if not (include "cloister.podTLS" $) }}
{{- $_ := set $settings "insecure-listen" true }}
{{- else if ($.Values.tls).secretName }}
{{- $settings = merge $settings (dict "tls-cert" "/tls/tls.crt" "tls-key" "/tls/tls.key") }}
  - {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}
{{- if eq $role "server" }}
{{- $settings = merge $settings (dict "server-only" true "api-addr" ":3000" "public-api-url" (include "cloister.url" (list $ "api"))) }}
{{- $_ := set $settings "cluster-advertise" (print "$(CLOISTER_NODE_NAME)." (include "cloister.servers" $) ":3003") }}
{{- else if eq $role "proxy" }}
{{- $_ := set $settings "proxy-addr" ":3002" }}
{{- end }}
env:
  - name: CLOISTER_NODE_NAME
    valueFrom: {fieldRef: {fieldPath: {{ ternary "spec.nodeName" "metadata.name" (eq $role "node") }}}}
  {{- if ne $role "server" }}
  - name: CLOISTER_JOIN_TOKEN
    valueFrom: {secretKeyRef: {name: {{ include "cloister.name" $ }}-members, key: {{ $role }}}}
  {{- end }}
  {{- if eq $role "node" }}
  - name: HOST_IP
    valueFrom: {fieldRef: {fieldPath: status.hostIP}}
  {{- end }}
  {{- if $own.denyKubernetesAPI }}
  - name: API_ADDRESSES
    valueFrom: {secretKeyRef: {name: {{ include "cloister.name" $ }}-members, key: api-addresses}}
  {{- end }}
  {{- range $name, $value := mergeOverwrite $settings ($.Values.settings | default dict) ($own.settings | default dict) }}
  - name: CLOISTER_{{ $name | upper | replace "-" "_" }}
    value: {{ if kindIs "slice" $value }}{{ join "," $value | quote }}{{ else if kindIs "string" $value }}{{ quote $value }}{{ else }}{{ toJson $value | quote }}{{ end }}
  {{- end }}
{{- end }}

{{- define "cloister.volumes" -}}
{{- $ := first . -}}
- {name: tmp, emptyDir: {}}
{{- with ($.Values.tls).caConfigMap }}
- {name: ca, configMap: {name: {{ quote . }}}}
{{- end }}
{{- if and (include "cloister.podTLS" $) ($.Values.tls).secretName }}
- {name: tls, secret: {secretName: {{ quote ($.Values.tls).secretName }}}}
{{- end }}
{{- end }}
