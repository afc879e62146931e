{{- include "holdfast.defaults" . -}}
{{- /* Combinations of values that the schema would reject without a useful message. */ -}}
{{- range $port, $tls := .Values.tls }}
  {{- if and $tls.issuerRef $tls.existingSecret }}
    {{- fail (printf "tls.%s has both issuerRef and existingSecret: remove one" $port) }}
  {{- end }}
  {{- if and (not $tls.enabled) (or $tls.issuerRef $tls.existingSecret $tls.requireCertificate) }}
    {{- fail (printf "tls.%s has settings, but is off: set tls.%s.enabled=true, or remove them" $port $port) }}
  {{- end }}
{{- end }}
{{- with .Values.tls.client }}
  {{- if and .requireCertificate .existingSecret (not .existingRootSecret) }}
    {{- fail "the chart needs a client certificate of your CA: set tls.client.existingRootSecret" }}
  {{- end }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print (include "holdfast.name" .) "-cluster") }}
  {{- $enabled := splitList "," (.data.enabled | default "") }}
  {{- range $.Values.byDefault }}
    {{- if not (has . $enabled) }}
      {{- fail (print . " is on by default, but this release may have it off: set it to false, or to true once the clients are ready") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $hasLogin := or .Values.auth.enabled .Values.tls.client.requireCertificate }}
{{- if and $hasLogin (not .Values.tls.peer.enabled) }}
  {{- fail "passwords and data would cross the peer port in clear text: set tls.peer.enabled=true, or auth.enabled=false" }}
{{- end }}
{{- if and .Values.tls.peer.existingSecret (eq .Values.tls.peer.existingSecret .Values.tls.client.existingSecret) }}
  {{- fail "a client's certificate would open the peer port: use another CA in tls.peer.existingSecret" }}
{{- end }}
{{- if and .Values.init.restore.from .Values.init.restore.snapshot }}
  {{- fail "init.restore has both from and snapshot: remove one" }}
{{- end }}
{{- with .Values.init.follow }}
  {{- if not .from }}
    {{- if or .timeline .delay }}
      {{- fail "init.follow has no source: set init.follow.from to the primary's archive.url" }}
    {{- end }}
  {{- else if or $.Values.init.restore.from $.Values.init.restore.snapshot $.Values.init.confirmNewCluster }}
    {{- fail "init.follow excludes init.restore and init.confirmNewCluster: remove one" }}
  {{- else if eq (trimSuffix "/" .from) (trimSuffix "/" $.Values.archive.url) }}
    {{- fail "a secondary needs an archive of its own: set another archive.url than init.follow.from" }}
  {{- else if and $.Values.auth.enabled (not $.Values.auth.existingSecret) }}
    {{- fail "a secondary has the users of its primary: set auth.existingSecret with the primary's password of root" }}
  {{- end }}
{{- end }}
{{- if and .Values.archive.keySecret (hasKey .Values.config "archive-key-file") }}
  {{- fail "archive.keySecret sets config.archive-key-file: remove one" }}
{{- end }}
{{- if and .Values.archive.optionsSecret (hasKey .Values.config "archive-options-file") }}
  {{- fail "archive.optionsSecret sets config.archive-options-file: remove one" }}
{{- end }}
{{- range $flag, $_ := .Values.config }}
  {{- if regexMatch "^(name|zone|role|join|data-dir|config-file|archive-url|(initial|listen|advertise)-.*)$" $flag }}
    {{- fail (printf "config.%s is set by the chart: remove it" $flag) }}
  {{- end }}
{{- end }}
