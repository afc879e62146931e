{{- include "holdfast.defaults" . -}}
{{- /* No template generates a secret, so the chart renders the same each time. */ -}}
{{- $name := include "holdfast.name" . -}}
{{- $own := list -}}
{{- $secrets := list -}}
{{- range $volume, $certificate := include "holdfast.certificates" . | fromYaml }}
{{- if .isExisting }}
{{- else if .issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "holdfast.metadata" (list $ (print "-" $volume)) | nindent 2 }}
spec:
  secretName: {{ .secret }}
  issuerRef: {{- toYaml .issuerRef | nindent 4 }}
  commonName: {{ .commonName }}
  {{- with .hosts }}
  dnsNames: {{- toYaml . | nindent 4 }}
  {{- end }}
  usages: {{ prepend .usages "digital signature" | toJson }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
{{- else }}
{{- $own = append $own (pick . "secret" "caSecrets" "commonName" "hosts" "usages") }}
{{- $secrets = concat $secrets (list .secret) .caSecrets }}
{{- end }}
{{- end }}

{{- $hasOwnPassword := and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- if $hasOwnPassword }}{{ $secrets = append $secrets (print $name "-root") }}{{ end }}
{{- if $secrets }}
---
# Creates the CAs, certificates and the password that are missing. They stay when the release is uninstalled.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.metadata" (list . (print "-secrets-" (include "holdfast.jobSuffix" .))) | nindent 2 }}
    app.kubernetes.io/component: secrets
spec:
  {{- include "holdfast.jobSpec" (list . "secrets") | nindent 2 }}
      containers:
        - name: secrets
          {{- include "holdfast.ctlContainer" . | nindent 10 }}
          args:
            - kubernetes
            - secrets
            - {{ $name }}
            {{- range $own }}
            - {{ print "--certificate=" (toJson .) | squote }}
            {{- end }}
            {{- if $hasOwnPassword }}
            - --password-secret={{ $name }}-root
            {{- end }}
---
{{ include "holdfast.jobAccount" (list . "secrets") }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ uniq $secrets | toJson }}
    verbs: [get, create, patch]
{{- end }}
