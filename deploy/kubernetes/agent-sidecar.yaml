# Adds the agent to each pod of a Deployment, StatefulSet or DaemonSet. The application then uses
# http://localhost:23790. See docs/operate/agent.md.
#
#   kubectl patch deployment my-app --patch-file agent-sidecar.yaml
#
# The names are those of a Helm release `holdfast` with three members, in the same namespace.
spec:
  template:
    spec:
      initContainers:
        - name: holdfast-agent
          # A native sidecar: it starts before the application, and stops after it.
          restartPolicy: Always
          image: holdfast:0.1.0
          args:
            - agent
            - --endpoints=https://holdfast-0:2379,https://holdfast-1:2379,https://holdfast-2:2379
            - --cacert=/etc/holdfast-agent/ca.crt
            # For the kubelet and Prometheus. It serves no keys.
            - --listen-metrics-urls=http://0.0.0.0:23791
          env:
            # Kubernetes 1.35 sets this label. Without it, the agent prefers no zone.
            - name: HOLDFAST_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
          ports:
            - { name: agent-metrics, containerPort: 23791 }
          # No readiness probe: a lost quorum would take all pods of the application out of service.
          startupProbe:
            httpGet: { path: /livez, port: 23791 }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /livez, port: 23791 }
            timeoutSeconds: 5
          # No limit for the CPU, because each call would wait for a throttled agent. Its buffers follow the memory's.
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { memory: 256Mi }
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
          volumeMounts:
            - { name: holdfast-ca, mountPath: /etc/holdfast-agent, readOnly: true }
      volumes:
        - name: holdfast-ca
          secret:
            secretName: holdfast-server-tls
            # Only the authority: the Secret also has the members' private key.
            items:
              - { key: ca.crt, path: ca.crt }
