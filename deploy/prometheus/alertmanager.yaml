# Routes by severity, and mutes the consequences of a fault, so that it pages once. Add your own receivers.
# amtool check-config deploy/prometheus/alertmanager.yaml
route:
  receiver: ticket
  group_by: [job, cluster_id, alertname]
  routes:
    - matchers: [severity = page]
      receiver: page
      group_by: [job, cluster_id]

receivers:
  - name: page
  - name: ticket

inhibit_rules:
  - source_matchers: ['alertname =~ "Holdfast(NoQuorum)"']
    target_matchers: ['alertname =~ "Holdfast(NoSpareVoter|NoLeader|MemberDown|MemberLags|ReadsFail|Overloaded|.*BudgetBurns.*|Archive.*)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(NoLeader|NoSpace|Overloaded)"']
    target_matchers: ['alertname =~ "Holdfast(.*BudgetBurnsFast)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(DiskFull)"']
    target_matchers: ['alertname =~ "Holdfast(NoSpareVoter)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(DiskFull|DiskStalled|WalCorrupt|StateCorrupt)"']
    target_matchers: ['alertname =~ "Holdfast(DiskShort|SlowFsync|MemberLags|ReadsFail)"']
    equal: [job, instance]
  - source_matchers: ['alertname =~ "Holdfast(ErrorBudgetBurnsFast)"']
    target_matchers: ['alertname =~ "Holdfast(ErrorBudgetBurns|LatencyBudgetBurnsFast)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(LatencyBudgetBurnsFast)"']
    target_matchers: ['alertname =~ "Holdfast(LatencyBudgetBurns)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(ArchiveStopped)"']
    target_matchers: ['alertname =~ "Holdfast(ArchiveLags|ArchiveNotRestorable)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(SecondaryStalled)"']
    target_matchers: ['alertname =~ "Holdfast(SecondaryLags)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(NoPrimary|NoSpace)"']
    target_matchers: ['alertname =~ "Holdfast(SecondaryStalled)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(MigrationStalled|MigrationFailed|CutoverStuck)"']
    target_matchers: ['alertname =~ "Holdfast(MigrationLags|.*BudgetBurns.*)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(CutoverStuck|NoSpace)"']
    target_matchers: ['alertname =~ "Holdfast(MigrationStalled)"']
    equal: [job, cluster_id]
  - source_matchers: ['alertname =~ "Holdfast(CertificateExpired)"']
    target_matchers: ['alertname =~ "Holdfast(CertificateExpires)"']
    equal: [job, instance, file]
