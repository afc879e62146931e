image: { tag: test }
resources:
  requests: { cpu: 100m, memory: 256Mi }
  limits: { memory: 1Gi }
archive: { url: s3://archive/holdfast, existingSecret: archive }
