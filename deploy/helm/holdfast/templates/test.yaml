{{- include "holdfast.defaults" . -}}
{{- $env := include "holdfast.ctlEnv" (list . (include "holdfast.clientUrl" (list . (include "holdfast.name" .)))) -}}
# For `helm test`: all members are ready, and the Service serves writes, reads, watches and locks. A secondary
# must serve reads and keep up with its primary.
apiVersion: v1
kind: Pod
metadata:
  {{- include "holdfast.metadata" (list . "-test") | nindent 2 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "holdfast.podSpec" . | nindent 2 }}
  containers:
    - name: test
      {{- include "holdfast.container" . | nindent 6 }}
      command: [sh, -c, holdfastctl wait --ready --timeout 1m && holdfastctl probe --once]
      resources: {{- toYaml .Values.job.resources | nindent 8 }}
      env: {{- $env | nindent 8 }}
      volumeMounts: {{- include "holdfast.tlsMounts" . | indent 8 }}
  volumes: {{- include "holdfast.tlsVolumes" . | indent 4 }}
