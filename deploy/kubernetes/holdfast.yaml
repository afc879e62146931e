# Three members in three zones, without TLS. docs/start/install.md#kubernetes has the steps.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
spec:
  selector: { app.kubernetes.io/name: holdfast }
  ports:
    - { name: client, port: 2379, appProtocol: grpc }
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-members
spec:
  clusterIP: None
  # Members must find one another to become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: holdfast }
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
spec:
  # Do not scale it: a member is added with `holdfastctl member add`.
  replicas: 3
  serviceName: holdfast-members
  # The first member is not ready without a second.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: holdfast }
  template:
    metadata:
      labels: { app.kubernetes.io/name: holdfast }
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set HOLDFAST_PORT and the like, which are no settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: { app.kubernetes.io/name: holdfast }
      securityContext:
        runAsNonRoot: true
        runAsUser: 2379
        fsGroup: 2379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: holdfast
          image: holdfast:0.1.0
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # Kubernetes copies this label from the node since 1.35.
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: DOMAIN
              value: holdfast-members.$(NAMESPACE).svc
          args:
            - serve
            - --name=$(POD)
            - --zone=$(ZONE)
            - --data-dir=/var/lib/holdfast/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(POD).$(DOMAIN):2380
            - --initial-cluster=holdfast-0=http://holdfast-0.$(DOMAIN):2380,holdfast-1=http://holdfast-1.$(DOMAIN):2380,holdfast-2=http://holdfast-2.$(DOMAIN):2380
            - --initial-cluster-token=$(NAMESPACE)
            - --quota-backend-bytes=2GiB # a tenth of the volume
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # An hour, because a start may include a repair.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            failureThreshold: 1800
          # Needs no quorum, so an outage restarts no member.
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          # No limit for the CPU: a throttled member misses heartbeats.
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/holdfast }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: holdfast }
---
# The peer port has no authentication without TLS.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: holdfast }
  ingress:
    - ports: [{ port: client }, { port: metrics }]
    - ports: [{ port: peer }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: holdfast }
