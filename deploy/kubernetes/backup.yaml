# A snapshot every six hours; the last eight are kept. To restore any second, use --archive-url instead (docs/operate/backup.md).
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: holdfast-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 20Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-backup
spec:
  schedule: 17 */6 * * *
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 2379
            fsGroup: 2379
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: holdfast:0.1.0
              workingDir: /backups
              command: [sh, -ec]
              # Old snapshots are deleted only after the new one was verified.
              args:
                - |
                  holdfastctl --endpoints http://holdfast:2379 snapshot save new
                  holdfast snapshot status new
                  mv new "$(date -u +%Y-%m-%dT%H%M%SZ).db"
                  ls -r *.db | tail -n +9 | xargs -r rm
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: holdfast-backups }
