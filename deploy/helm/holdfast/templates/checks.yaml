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
{{- if and .Values.init.restore.from .Values.init.restore.snapshot }}
  {{- fail "init.restore has both from and snapshot: remove one" }}
{{- end }}
{{- range $flag, $_ := .Values.config }}
  {{- if regexMatch "^(name|zone|role|join|data-dir|config-file|archive-url|(initial|listen|advertise)-.*)$" $flag }}
    {{- fail (printf "config.%s is set by the chart: remove it" $flag) }}
  {{- end }}
{{- end }}
