{{- include "holdfast.defaults" . -}}
{{- $name := include "holdfast.name" . -}}
{{- $readsNode := eq .Values.zones.source "node" -}}

apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
  annotations:
    # Only this Job acts. That of an earlier upgrade ends when it finds another name here.
    holdfast/job: {{ $name }}-reconcile-{{ include "holdfast.jobSuffix" . }}
spec:
  # No `replicas`: the Job sets it, so that a pod goes only after its member was decommissioned.
  serviceName: {{ $name }}-members
  # The first member is not ready without a second.
  podManagementPolicy: Parallel
  # The Job restarts the pods. A rolling update would restart a healthy one while another is down.
  updateStrategy: { type: OnDelete }
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "holdfast.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "holdfast.memberLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
        holdfast/serving: "true"
      annotations:
        kubectl.kubernetes.io/default-container: holdfast
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "holdfast.podSpec" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.zones.spread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          {{- if eq .Values.zones.spread "required" }}
          # Only zones that have nodes count. Without this, all members could get their volumes in the first one.
          minDomains: {{ .Values.zones.minimum | default 3 }}
          {{- end }}
          # A zone whose nodes are all closed to the members would keep the other zones at one member each.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "holdfast.memberLabels" . | nindent 14 }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "holdfast.memberLabels" . | nindent 20 }}
        {{- end }}
      {{- if $readsNode }}
      initContainers:
        - name: zone
          {{- include "holdfast.ctlContainer" . | nindent 10 }}
          args: [kubernetes, zone, $(NODE), --config-file=/run/holdfast/zone.yaml]
          env:
            - { name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          volumeMounts:
            - { name: zone, mountPath: /run/holdfast }
            - { name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
      {{- end }}
      containers:
        - name: holdfast
          {{- include "holdfast.container" . | nindent 10 }}
          args:
            - serve
            - --name=$(POD)
            {{- if $readsNode }}
            - --config-file=/run/holdfast/zone.yaml
            {{- else }}
            - --zone=$(ZONE)
            {{- end }}
            {{- include "holdfast.serveArgs" . | nindent 12 }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            {{- if not $readsNode }}
            - { name: ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            {{- end }}
            # By reference, so that a change of `replicas` restarts no pod.
            - { name: HOLDFAST_JOIN, valueFrom: { configMapKeyRef: { name: {{ $name }}-join, key: urls } } }
            {{- include "holdfast.ctlEnv" (list . (include "holdfast.clientUrl" (list . "$(POD)"))) | nindent 12 }}
            {{- if .Values.tls.peer.enabled }}
            # For `holdfastctl recover` in an empty member.
            - { name: HOLDFASTCTL_PEER_CACERT, value: /etc/holdfast/peer/ca.crt }
            - { name: HOLDFASTCTL_PEER_CERT, value: /etc/holdfast/peer/tls.crt }
            - { name: HOLDFASTCTL_PEER_KEY, value: /etc/holdfast/peer/tls.key }
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.archive.existingSecret }}
          envFrom: [{ secretRef: { name: {{ . }} } }]
          {{- end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # An hour, because a start may include a repair.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 1
            failureThreshold: 3600
          # Needs no quorum, so an outage restarts no member.
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 1
            timeoutSeconds: 2
          lifecycle:
            # The Service drops the pod meanwhile, so that clients do not connect to it again.
            preStop: { sleep: { seconds: 3 } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/holdfast }
            {{- if $readsNode }}
            - { name: zone, mountPath: /run/holdfast, readOnly: true }
            {{- end }}
            {{- include "holdfast.tlsMounts" . | trim | nindent 12 }}
            {{- if .Values.archive.keySecret }}
            - { name: archive-key, mountPath: /etc/holdfast/archive-key, readOnly: true }
            {{- end }}
            {{- if .Values.archive.optionsSecret }}
            - { name: archive-options, mountPath: /etc/holdfast/archive, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- if $readsNode }}
        - { name: zone, emptyDir: {} }
        # Only the container `zone` gets a token.
        - name: token
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        {{- end }}
        {{- include "holdfast.tlsVolumes" . | trim | nindent 8 }}
        {{- with .Values.archive.keySecret }}
        - name: archive-key
          secret: { secretName: {{ . }}, defaultMode: {{ include "holdfast.secretMode" $ }}, items: [{ key: key, path: key }] }
        {{- end }}
        {{- with .Values.archive.optionsSecret }}
        - name: archive-options
          secret: { secretName: {{ . }}, defaultMode: {{ include "holdfast.secretMode" $ }}, items: [{ key: options, path: options }] }
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with include "holdfast.storageClass" . }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ include "holdfast.volumeSize" . }} }
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "holdfast.metadata" (list . "-join") | nindent 2 }}
data:
  urls: {{ include "holdfast.memberUrls" (list . "holdfast.peerUrl") }}
---
# The Job restarts pods by eviction, so this also keeps it from overlapping with the drain of a node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "holdfast.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "holdfast.memberLabels" . | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- if $readsNode }}
{{- $role := printf "%s:%s:zone" .Release.Namespace $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role | quote }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
rules: [{ apiGroups: [""], resources: [nodes], verbs: [get] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role | quote }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role | quote }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }]
{{- end }}
