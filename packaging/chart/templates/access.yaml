{{- $name := include "cloister.name" . }}{{ $server := list . "server" -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "cloister.metadata" $server | nindent 2 }}
  {{- with (.Values.server.serviceAccount).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- range list "servers" "members" "admin" }}
---
# The leader fills this Secret.
apiVersion: v1
kind: Secret
metadata: {{- include "cloister.metadata" (list $ .) | nindent 2 }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "cloister.metadata" $server | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-servers, {{ $name }}-members, {{ $name }}-admin], verbs: [get, patch]}
  - {apiGroups: [""], resources: [podtemplates], resourceNames: [{{ $name }}-guard], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [list, create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "cloister.metadata" $server | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-server}
subjects: [{kind: ServiceAccount, name: {{ $name }}-server, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}
  labels: {{- include "cloister.labels" $server | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], resourceNames: [kubernetes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}
  labels: {{- include "cloister.labels" $server | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-{{ .Release.Namespace }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}-server, namespace: {{ quote .Release.Namespace }}}]
