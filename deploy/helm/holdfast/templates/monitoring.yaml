{{- $name := include "holdfast.name" . -}}
{{- with .Values.metrics.serviceMonitor }}{{ if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "holdfast.metadata" (list $ "") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "holdfast.memberLabels" $ | nindent 6 }}
  attachMetadata: { node: true }
  endpoints:
    - port: metrics
      interval: {{ .interval }}
      # The rules expect a job for each cluster, and an instance that keeps its name when its pod is replaced.
      relabelings:
        - { action: replace, targetLabel: job, replacement: holdfast/{{ $.Release.Namespace }}/{{ $name }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - action: replace
          targetLabel: zone
          sourceLabels: [__meta_kubernetes_node_label_topology_kubernetes_io_zone]
{{- end }}{{ end }}

{{- with .Values.metrics.rules }}{{ if .enabled }}
{{- /* The commands of the alerts are for machines. Prometheus fills in these parts of their forms for pods. */}}
{{- $kubectl := `kubectl -n {{ $labels.job | reReplaceAll "holdfast/(.+)/.+" "$1" }}` }}
{{- $anyPod := `{{ $labels.job | reReplaceAll ".+/" "statefulset/" }}` }}
{{- $pod := `{{ or $labels.instance ($labels.job | reReplaceAll ".+/" "statefulset/") }}` }}
{{- $rules := $.Files.Get "files/alerts.yaml" | fromYaml }}
{{- range $rules.groups }}{{ range .rules }}{{ with .annotations }}
  {{- $command := .command | replace "<data directory>" "/var/lib/holdfast" }}
  {{- $command = replace "curl -s http://<client address>" "wget -qO- http://localhost:2381" $command }}
  {{- $command = replace "systemctl show holdfast -p LimitNOFILE" "grep files /proc/1/limits" $command }}
  {{- if hasPrefix "journalctl -u holdfast" $command }}
    {{- $command = print "logs " $pod (trimPrefix "journalctl -u holdfast" $command | replace " -n " " --tail ") }}
  {{- else if regexMatch "^(dmesg|iostat) " $command }}
    {{- $command = print "get pod " $pod " -o wide   # then on its node: " $command }}
  {{- else if hasPrefix "openssl " $command }}
    {{- $command = print "exec " $pod " -- cat {{ $labels.file }} | openssl x509 -noout -enddate" }}
  {{- else if hasPrefix "holdfastctl " $command }}
    {{- /* The member that the alert names may be down. */}}
    {{- $command = print "exec " $anyPod " -- " $command }}
  {{- else }}
    {{- $command = print "exec " $pod " -- " $command }}
  {{- end }}
  {{- $_ := set . "command" (print $kubectl " " $command) }}
{{- end }}{{ end }}{{ end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "holdfast.metadata" (list $ "") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}{{ end }}

{{- with .Values.metrics.dashboards }}{{ if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (list $ "-dashboards") | nindent 2 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  {{- range $path, $content := $.Files.Glob "files/*.json" }}
  holdfast-{{ base $path }}: | {{- toString $content | trim | nindent 4 }}
  {{- end }}
{{- end }}{{ end }}
