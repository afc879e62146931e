{{/* Kubernetes writes a size without its B. */}}
{{- define "holdfast.volumeSize" -}}
{{ nospace .Values.persistence.size | trimSuffix "B" }}
{{- end }}

{{/* The flags of a member, but for its name and zone. They need the variable POD. */}}
{{- define "holdfast.serveArgs" -}}
{{- $name := include "holdfast.name" . -}}
{{- $size := include "holdfast.volumeSize" . -}}
{{- $unitBytes := get (dict "G" 1e9 "T" 1e12 "Gi" 1073741824 "Ti" 1099511627776) (regexFind "[GT]i?" $size) -}}
{{- $sizeMiB := div (mulf (regexFind "[0-9.]+" $size) $unitBytes | int64) 1048576 -}}
{{- $flags := dict "quota-backend-bytes" (printf "%dMiB" (div $sizeMiB 10)) -}}
{{- with .Values.archive }}{{ if .url -}}
  {{- $flags = merge $flags (dict "archive-url" .url "archive-retention" .retention) -}}
  {{- if .drillSchedule }}{{ $flags = set $flags "drill-schedule" .drillSchedule }}{{ end -}}
{{- end }}{{ end -}}
{{- if .Values.archive.keySecret -}}
  {{- $flags = set $flags "archive-key-file" "/etc/holdfast/archive-key/key" -}}
{{- end -}}
{{- if .Values.archive.optionsSecret -}}
  {{- $flags = set $flags "archive-options-file" "/etc/holdfast/archive/options" -}}
{{- end -}}
{{- range $flag, $value := .Values.config -}}
  {{- /* Helm reads numbers as floats, and would print large ones with an exponent. */ -}}
  {{- $flags = set $flags $flag (kindIs "float64" $value | ternary (int64 $value) $value) -}}
  {{- if kindIs "slice" $value }}{{ $flags = set $flags $flag (join "," $value) }}{{ end -}}
{{- end -}}
- --data-dir=/var/lib/holdfast/data
- --initial-cluster-token={{ $name }}.{{ .Release.Namespace }}
- --listen-client-urls=http{{ if .Values.tls.client.enabled }}s{{ end }}://0.0.0.0:2379
- --listen-peer-urls=http{{ if .Values.tls.peer.enabled }}s{{ end }}://0.0.0.0:2380
- --listen-metrics-urls=http://0.0.0.0:2381
- --advertise-client-urls={{ include "holdfast.clientUrl" (list . "$(POD)") }}
- --initial-advertise-peer-urls={{ include "holdfast.peerUrl" (list . "$(POD)") }}
{{- if .Values.tls.peer.enabled }}
- --peer-cert-file=/etc/holdfast/peer/tls.crt
- --peer-key-file=/etc/holdfast/peer/tls.key
- --peer-trusted-ca-file=/etc/holdfast/peer/ca.crt
- --peer-client-cert-auth
{{- if .Values.tls.peer.issuerRef }}
- --peer-cert-allowed-cn={{ include "holdfast.peerCommonName" . }}
{{- end }}
{{- end }}
{{- if .Values.tls.client.enabled }}
- --cert-file=/etc/holdfast/server/tls.crt
- --key-file=/etc/holdfast/server/tls.key
{{- end }}
{{- if .Values.tls.client.requireCertificate }}
- --trusted-ca-file=/etc/holdfast/server/ca.crt
- --client-cert-auth
{{- end }}
{{- range $flag, $value := $flags }}
- {{ printf "--%s=%v" $flag $value | quote }}
{{- end }}
{{- end }}
