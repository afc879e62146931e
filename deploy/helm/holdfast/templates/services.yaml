{{- $name := include "holdfast.name" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "holdfast.memberLabels" . | nindent 4 }}
    # The Job changes this label before it decommissions a member.
    holdfast/serving: "true"
  ports:
    - { name: client, port: 2379 }
---
# For the StatefulSet, and for Prometheus, which must also find the members that are not ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.metadata" (list . "-members") | nindent 2 }}
    app.kubernetes.io/component: member
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.memberLabels" . | nindent 4 }}
  ports:
    - { name: metrics, port: 2381 }
{{- range splitList " " (include "holdfast.possiblePods" .) }}
---
# The address of one member. Unlike that of its pod it never changes, so no DNS cache holds an old one.
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (list $ (trimPrefix $name .)) | nindent 2 }}
spec:
  # Members must find one another to become ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ . }}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "holdfast.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "holdfast.memberLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 2379 }, { port: 2380 }]
      from:
        - podSelector:
            matchLabels: {{- include "holdfast.labels" . | nindent 14 }}
    - ports: [{ port: 2379 }]
      {{- with .Values.networkPolicy.clientsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: 2381 }]
      {{- with .Values.networkPolicy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
