{{/* What the specs of all pods have in common. */}}
{{- define "holdfast.podSpec" -}}
# Kubernetes would set HOLDFAST_PORT and the like, which are no settings.
enableServiceLinks: false
securityContext: {{- include "holdfast.podSecurityContext" . | nindent 2 }}
{{- with concat (.Values.image.pullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ .name }}{{ else }}{{ . }}{{ end }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* OpenShift gives each namespace a range of ids, and rejects others. Ids that the user has chosen stay. */}}
{{- define "holdfast.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict -}}
{{- $mode := (((.Values.global).compatibility).openshift).adaptSecurityContext | default "auto" -}}
{{- if or (eq $mode "force") (and (eq $mode "auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
  {{- range list "runAsUser" "runAsGroup" "fsGroup" -}}
    {{- if eq (get $context . | int) 2379 }}{{ $context = omit $context . }}{{ end -}}
  {{- end -}}
{{- end -}}
{{ toYaml $context }}
{{- end }}

{{- define "holdfast.container" -}}
image: {{ include "holdfast.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "holdfast.ctlContainer" -}}
{{ include "holdfast.container" . }}
command: [holdfastctl]
resources: {{- toYaml .Values.job.resources | nindent 2 }}
{{- end }}

{{/* Takes the root and the endpoints. With this environment, holdfastctl needs no flags. */}}
{{- define "holdfast.ctlEnv" -}}
{{- $root := first . -}}
- { name: HOLDFASTCTL_ENDPOINTS, value: {{ last . | quote }} }
{{- if $root.Values.tls.client.enabled }}
- { name: HOLDFASTCTL_CACERT, value: /etc/holdfast/server/ca.crt }
{{- end }}
{{- if $root.Values.tls.client.requireCertificate }}
- { name: HOLDFASTCTL_CERT, value: /etc/holdfast/root/tls.crt }
- { name: HOLDFASTCTL_KEY, value: /etc/holdfast/root/tls.key }
{{- end }}
{{- with $root.Values.auth }}{{ if .enabled }}
- { name: HOLDFASTCTL_USER, value: root }
- name: HOLDFASTCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ .existingSecret | default (print (include "holdfast.name" $root) "-root") }}
      key: {{ .existingSecret | empty | ternary "password" .existingSecretKey }}
{{- end }}{{ end }}
{{- end }}

{{- define "holdfast.tlsMounts" -}}
{{- range $volume, $_ := include "holdfast.certificates" . | fromYaml }}
- { name: {{ $volume }}, mountPath: /etc/holdfast/{{ $volume }}, readOnly: true }
{{- end }}
{{- end }}

{{- define "holdfast.tlsVolumes" -}}
{{- range $volume, $certificate := include "holdfast.certificates" . | fromYaml }}
- { name: {{ $volume }}, secret: { secretName: {{ $certificate.secret }}, defaultMode: {{ include "holdfast.secretMode" $ }} } }
{{- end }}
{{- end }}

{{/* 0440, or 0644 if the files would not belong to a group of the member. */}}
{{- define "holdfast.secretMode" -}}
{{ if (.Values.podSecurityContext | default dict).fsGroup }}288{{ else }}420{{ end }}
{{- end }}

{{/*
The end of a Job's name. A Job cannot be changed and runs once, so each revision and each change gets a new one. GitOps
tools that render the chart always have revision 1.
*/}}
{{- define "holdfast.jobSuffix" -}}
{{ list .Values .Chart.Version .Chart.AppVersion .Release.Revision | toJson | sha256sum | trunc 8 }}
{{- end }}

{{/* Takes the root and the component. A killed or evicted pod is replaced; an error of the command is final. */}}
{{- define "holdfast.jobSpec" -}}
{{- $root := first . -}}
podFailurePolicy:
  rules:
    - { action: Ignore, onPodConditions: [{ type: DisruptionTarget, status: "True" }] }
    - { action: FailJob, onExitCodes: { operator: In, values: [1, 128] } }
    {{- if eq (last .) "reconcile" }}
    - { action: FailJob, onExitCodes: { containerName: config-check, operator: In, values: [2] } }
    {{- end }}
template:
  metadata:
    labels:
      {{- include "holdfast.labels" $root | nindent 6 }}
      app.kubernetes.io/component: {{ last . }}
  spec:
    restartPolicy: Never
    serviceAccountName: {{ include "holdfast.name" $root }}-{{ last . }}
    {{- include "holdfast.podSpec" $root | nindent 4 }}
{{- end }}

{{/* Takes the root and the component: its ServiceAccount, and a Role whose rules must follow. */}}
{{- define "holdfast.jobAccount" -}}
{{- $metadata := include "holdfast.metadata" (list (first .) (print "-" (last .))) | nindent 2 -}}
{{- $name := print (include "holdfast.name" (first .)) "-" (last .) -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ (first .).Release.Namespace | quote }} }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata }}
{{- end }}
