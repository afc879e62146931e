{{- include "holdfast.defaults" . -}}
{{- $name := include "holdfast.name" . -}}
{{- $suffix := print "-reconcile-" (include "holdfast.jobSuffix" .) -}}
{{- $pods := splitList " " (include "holdfast.possiblePods" .) | toJson -}}
# Creates the cluster, adds and removes members, and restarts outdated pods. It is no hook, so that it runs in the same
# way at an installation, an upgrade and a rollback, and under every tool.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.metadata" (list . $suffix) | nindent 2 }}
    app.kubernetes.io/component: reconcile
spec:
  {{- include "holdfast.jobSpec" (list . "reconcile") | nindent 2 }}
      # No member is restarted with settings that the new image rejects.
      initContainers:
        - name: config-check
          {{- include "holdfast.container" . | nindent 10 }}
          resources: {{- toYaml .Values.job.resources | nindent 12 }}
          args:
            - config
            - check
            - --without-files
            - --name=$(POD)
            - --zone=any
            {{- include "holdfast.serveArgs" . | nindent 12 }}
          env:
            - { name: POD, value: {{ $name }}-0 }
            - { name: HOLDFAST_JOIN, valueFrom: { configMapKeyRef: { name: {{ $name }}-join, key: urls } } }
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
      containers:
        - name: reconcile
          {{- include "holdfast.ctlContainer" . | nindent 10 }}
          args:
            - kubernetes
            - reconcile
            - {{ $name }}
            - --job={{ $name }}{{ $suffix }}
            - --replicas={{ .Values.replicas }}
            - --peer-url={{ include "holdfast.peerUrl" (list . "{pod}") }}
            - --job-timeout={{ .Values.job.timeout }}
            {{- if .Values.auth.enabled }}
            - --enable-auth
            - --enabled=auth.enabled
            {{- end }}
            {{- if .Values.tls.client.enabled }}
            - --enabled=tls.client.enabled
            {{- end }}
            {{- range .Values.byDefault }}
            - --by-default={{ . }}
            {{- end }}
            {{- if .Values.tls.peer.enabled }}
            - --peer-cacert=/etc/holdfast/peer/ca.crt
            - --peer-cert=/etc/holdfast/peer/tls.crt
            - --peer-key=/etc/holdfast/peer/tls.key
            {{- end }}
            {{- with .Values.init.replaces }}
            - --replaces={{ . }}
            {{- end }}
            {{- with .Values.init.confirmNewCluster }}
            - {{ print "--confirm-new-cluster=" . | quote }}
            {{- end }}
            {{- with .Values.init.restore }}
            {{- if .from }}
            - {{ print "--restore-from=" .from | quote }}
            - {{ print "--to=" .to | quote }}
            {{- with .timeline }}
            - {{ print "--timeline=" . | quote }}
            {{- end }}
            {{- end }}
            {{- with .snapshot }}
            - {{ print "--restore-snapshot=" . | quote }}
            {{- end }}
            {{- if or .from .snapshot }}
            {{- with .users }}
            - --users={{ . }}
            {{- end }}
            {{- if .newPrimary }}
            - --new-primary
            {{- end }}
            {{- end }}
            {{- end }}
            {{- with .Values.init.follow }}{{ if .from }}
            - {{ print "--follow=" .from | quote }}
            {{- with .timeline }}
            - {{ print "--timeline=" . | quote }}
            {{- end }}
            {{- with .delay }}
            - --follow-delay={{ . }}
            {{- end }}
            {{- end }}{{ end }}
          env:
            {{- $endpoints := include "holdfast.memberUrls" (list . "holdfast.clientUrl") }}
            {{- include "holdfast.ctlEnv" (list . $endpoints) | nindent 12 }}
            # For its Events.
            - { name: JOB_UID, valueFrom: { fieldRef: { fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']" } } }
          volumeMounts: {{- include "holdfast.tlsMounts" . | indent 12 }}
      volumes: {{- include "holdfast.tlsVolumes" . | indent 8 }}
---
{{ include "holdfast.jobAccount" (list . "reconcile") }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get] }
  - { apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ $name }}], verbs: [patch] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-cluster], verbs: [get, create, patch] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{ $pods }}
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: {{ $pods }}
    verbs: [create]
