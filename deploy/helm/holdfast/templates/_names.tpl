{{/*
Begins each template. Turns on client TLS and authentication unless they are set, and lists these values in
`.Values.byDefault`, so that a release that has them off is not switched by an upgrade.
*/}}
{{- define "holdfast.defaults" -}}
{{- range $name, $section := dict "auth.enabled" .Values.auth "tls.client.enabled" .Values.tls.client -}}
  {{- if not (kindIs "bool" $section.enabled) -}}
    {{- $_ := set $section "enabled" true -}}
    {{- $_ := set $.Values "byDefault" (append ($.Values.byDefault | default list) $name) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* At most 40 characters, so that the names of the Jobs fit into a label. */}}
{{- define "holdfast.name" -}}
{{- $default := contains "holdfast" .Release.Name | ternary .Release.Name (print .Release.Name "-holdfast") -}}
{{- .Values.fullnameOverride | default $default | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{- define "holdfast.image" -}}
{{- $repository := .Values.image.repository -}}
{{- with (.Values.global).imageRegistry -}}
  {{- /* The first part of a name is a registry if it looks like a host. */ -}}
  {{- $repository = print (trimSuffix "/" .) "/" (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $repository "") -}}
{{- end -}}
{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The class of a StatefulSet's claims cannot change, so a global one applies only to a new release. */}}
{{- define "holdfast.storageClass" -}}
{{- $global := (.Values.global).storageClass | default (.Values.global).defaultStorageClass -}}
{{- if $global -}}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "holdfast.name" .) -}}
    {{- $global = (first .spec.volumeClaimTemplates).spec.storageClassName -}}
  {{- end -}}
{{- end -}}
{{ .Values.persistence.storageClass | default $global | default "" }}
{{- end }}

{{/* Without the chart's version, which would restart the members at each upgrade of the chart. */}}
{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "holdfast.memberLabels" -}}
{{ include "holdfast.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* Takes the root and a suffix of the name. More labels or annotations may follow. */}}
{{- define "holdfast.metadata" -}}
{{- $root := first . -}}
name: {{ include "holdfast.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "holdfast.labels" $root | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{/*
The names of all pods that `replicas` allows. Services, certificates and permissions cover them all, because a member
needs its own until the Job has decommissioned it, which is after Helm has applied the smaller number.
*/}}
{{- define "holdfast.possiblePods" -}}
{{- range until 7 }}{{ if . }} {{ end }}{{ include "holdfast.name" $ }}-{{ . }}{{ end -}}
{{- end }}

{{/* Each takes the root and the name of a Service. */}}
{{- define "holdfast.clientUrl" -}}
http{{ if (first .).Values.tls.client.enabled }}s{{ end }}://{{ last . }}.{{ (first .).Release.Namespace }}.svc:2379
{{- end }}
{{- define "holdfast.peerUrl" -}}
http{{ if (first .).Values.tls.peer.enabled }}s{{ end }}://{{ last . }}.{{ (first .).Release.Namespace }}.svc:2380
{{- end }}

{{/* Takes the root and one of the two templates above. The URLs of the first `replicas` pods, with commas. */}}
{{- define "holdfast.memberUrls" -}}
{{- $root := first . -}}
{{- range until (int $root.Values.replicas) -}}
{{ if . }},{{ end }}{{ include (last $) (list $root (printf "%s-%d" (include "holdfast.name" $root) .)) }}
{{- end -}}
{{- end }}

{{- define "holdfast.peerCommonName" -}}
{{ printf "%s.%s" (include "holdfast.name" .) .Release.Namespace | trunc 64 }}
{{- end }}

{{/*
The certificates that the values call for, by the name of their volume. One with an existingSecret is the user's, one
with an issuerRef is cert-manager's, and the others are issued by the first CA in caSecrets.
*/}}
{{- define "holdfast.certificates" -}}
{{- $name := include "holdfast.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $members := list -}}
{{- range splitList " " (include "holdfast.possiblePods" .) -}}
{{- $members = append $members (printf "%s.%s.svc" . $namespace) -}}
{{- end -}}
{{- with .Values.tls.peer }}{{ if .enabled }}
peer:
  secret: {{ .existingSecret | default (print $name "-peer-tls") }}
  isExisting: {{ not (empty .existingSecret) }}
  issuerRef: {{ toJson .issuerRef }}
  caSecrets: {{ include "holdfast.caSecrets" (list (print $name "-peer-ca") .cas) }}
  commonName: {{ include "holdfast.peerCommonName" $ }}
  hosts: {{ toJson $members }}
  usages: [server auth, client auth]
{{- end }}{{ end }}
{{- with .Values.tls.client }}{{ if .enabled }}
{{- $hosts := list "localhost" -}}
{{- range splitList " " (print $name " " (include "holdfast.possiblePods" $)) -}}
{{- $service := printf "%s.%s.svc" . $namespace -}}
{{- $hosts = concat $hosts (list . (print . "." $namespace) $service (print $service "." $.Values.clusterDomain)) -}}
{{- end }}
server:
  secret: {{ .existingSecret | default (print $name "-server-tls") }}
  isExisting: {{ not (empty .existingSecret) }}
  issuerRef: {{ toJson .issuerRef }}
  caSecrets: {{ include "holdfast.caSecrets" (list (print $name "-client-ca") .cas) }}
  commonName: {{ $name }}
  hosts: {{ concat $hosts .extraNames | toJson }}
  usages: [server auth]
{{- if .requireCertificate }}
root:
  secret: {{ .existingRootSecret | default (print $name "-root-tls") }}
  isExisting: {{ not (empty .existingRootSecret) }}
  issuerRef: {{ toJson .issuerRef }}
  caSecrets: {{ include "holdfast.caSecrets" (list (print $name "-client-ca") .cas) }}
  commonName: root
  hosts: []
  usages: [client auth]
{{- end }}
{{- end }}{{ end }}
{{- end }}

{{/* Takes the name of the first CA's Secret, and the numbers of CAs. */}}
{{- define "holdfast.caSecrets" -}}
{{- $names := list -}}
{{- range last . | default (list 1) -}}
{{- $names = append $names (eq (int .) 1 | ternary (first $) (printf "%s-%d" (first $) (int .))) -}}
{{- end -}}
{{ toJson $names }}
{{- end }}
