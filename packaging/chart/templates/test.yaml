{{- $test := list . "test" }}{{ $name := include "cloister.name" . -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "cloister.metadata" $test | nindent 2 }}
  annotations: {helm.sh/hook: test}
spec:
  {{- include "cloister.pod" $test | nindent 2 }}
  restartPolicy: Never
  containers:
    - args: [smoke]
      {{- include "cloister.container" $test | nindent 6 }}
      env:
        - {name: CLOISTER_API_URL, value: {{ include "cloister.url" (list . "api") | quote }}}
        - name: CLOISTER_API_KEY
          valueFrom: {secretKeyRef: {name: {{ $name }}-admin, key: key}}
  {{- with (.Values.tls).caConfigMap }}
      volumeMounts: [{name: ca, mountPath: /etc/pki/tls/certs}]
  volumes: [{name: ca, configMap: {name: {{ quote . }}}}]
  {{- end }}
