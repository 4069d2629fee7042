{{- /* Rejects the values that values.schema.json cannot check or explain. */}}
{{- if regexMatch ":[^/]*$" .Values.image.repository }}
{{- fail (printf "image.repository %s: move the tag or digest to image.tag" .Values.image.repository) }}
{{- end }}

{{- $known := regexSplit "\\s+" (.Files.Get "settings.txt") -1 }}
{{- $fixed := list "node-name" "metrics-addr" "api-addr" "proxy-addr" "cluster-addr" "store-addr" "cluster-advertise" }}
{{- $valueOf := dict "data-dir" "node.dataDir" "domain" "domain" "network-deny" "node.networkDeny" }}
{{- range $prefix, $section := dict "" .Values "server." .Values.server "node." .Values.node "proxy." .Values.proxy }}
{{- range $name, $_ := $section.settings }}
{{- if not (has $name $known) }}
{{- fail (printf "%ssettings: unknown setting %s; see docs/reference/config.md" $prefix $name) }}
{{- else if has $name $fixed }}
{{- fail (printf "%ssettings: the chart sets %s; remove it" $prefix $name) }}
{{- else if hasKey $valueOf $name }}
{{- fail (printf "%ssettings: the chart sets %s; use the value %s" $prefix $name (get $valueOf $name)) }}
{{- else if and $prefix (eq $name "acme") }}
{{- fail (printf "%ssettings: all servers and proxies need acme; use settings.acme" $prefix) }}
{{- end }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "cloister.name" .) "-server") }}
{{- if lt (int $.Values.server.replicas) (int .spec.replicas) }}
{{- fail (printf "server.replicas: the cluster has %v servers, and would lose its quorum with %v" .spec.replicas $.Values.server.replicas) }}
{{- end }}
{{- end }}
