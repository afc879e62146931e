# Example configuration of a member of a three-zone cluster: `holdfast serve --config-file holdfast.yaml`. Keys are flag
# names without dashes, as in etcd. Flags override the environment, which overrides this file. Unknown keys are
# rejected. `holdfast serve --help` lists all settings.

# Unique in the cluster; an empty member takes the place of the one with its name.
name: n1

# The availability zone of this member. Members of one zone are expected to fail together. If one zone has a quorum, a
# warning is logged at startup and on every membership change.
zone: a

# All data of this member: Raft log, vote, state, identity. Use a separate folder for each member, on a local disk with
# a reliable fsync. Never copy it from another member.
data-dir: /var/lib/holdfast/data

# The Raft log may be on a separate disk; by default it is in `wal` in the data folder. The free space of both disks is
# monitored.
# wal-dir: /var/lib/holdfast-wal

# Listen address for clients, and the URL in the member list.
listen-client-urls: http://0.0.0.0:2379
advertise-client-urls: http://n1.example.internal:2379

# Additional client ports, for scripts that separate HTTP from gRPC. All client ports serve both.
# listen-client-http-urls: http://127.0.0.1:2382

# Origins of other web pages that may use the API; by default none. And the only hosts that HTTP clients may name; by
# default browsers may use this member's own names and addresses, and other programs any.
# cors: https://console.example.internal
# host-whitelist: n1.example.internal,localhost

# Listen address for other members, and the URL that they use. With authentication on, it serves only members.
listen-peer-urls: http://0.0.0.0:2380
initial-advertise-peer-urls: http://n1.example.internal:2380

# The peer URLs of the members, and the name of the cluster; the same on all. An empty member joins that cluster, or
# waits until `holdfastctl init` creates it.
join:
  - http://n1.example.internal:2380
  - http://n2.example.internal:2380
  - http://n3.example.internal:2380
initial-cluster-token: holdfast-prod

# Whether a learner is promoted to voter automatically once it has been in sync for three seconds. By default an
# operator promotes it.
# auto-promote-learners: false

# Whether a member whose vote or log is damaged beyond repair replaces itself: it joins again
# with a new ID and an empty data directory.
# auto-rejoin: true
# Time between the comparisons of all members' data; 0: only on request.
# scrub-interval: 24h

# The heartbeat interval should be at least three times the slowest round trip between zones plus an
# fsync. Without a heartbeat, a member starts an election after 1 to 1.5 times election-timeout, which must be at least
# three heartbeats.
heartbeat-interval: 100ms
election-timeout: 400ms

# Size of the state at which writes that need space are rejected (alarm NOSPACE) until there is space again.
# The same happens if a quorum of members has less than 256 MiB of free disk space. Use a tenth of the disk at most.
quota-backend-bytes: 8GiB

# Memory that this member divides between caches, requests and responses; see docs/operate/memory.md. By default that of
# the machine, or the limit of the cgroup. Set it if other programs share that memory.
# max-memory-bytes: 2GiB

# How long history is kept for watches, restores and reads of old revisions. 0 keeps all. By default it stays for an
# hour with an archive, and otherwise for as long as it fits; see docs/operate/storage.md#history.
# auto-compaction-retention: 1h

# Continuous archive, for restores to any revision or second; see docs/operate/backup.md. The same on all members.
# archive-url: s3://example-backups/holdfast
# archive-options-file: /etc/holdfast/archive.env
# archive-retention: 7d
# drill-schedule: daily

# TLS, for every URL above with https. Files are in PEM format and are reloaded when they change. deploy/dev-ca.sh
# creates certificates for tests; docs/operate/tls.md explains renewal and errors.
# cert-file: /etc/holdfast/n1.pem
# key-file: /etc/holdfast/n1-key.pem
# Clients need a certificate of one of these CAs. With client-cert-auth, its common name is the user name.
# trusted-ca-file: /etc/holdfast/ca.pem
# client-cert-auth: true
# client-crl-file: /etc/holdfast/crl.pem
# peer-cert-file: /etc/holdfast/n1.pem
# peer-key-file: /etc/holdfast/n1-key.pem
# peer-trusted-ca-file: /etc/holdfast/peers-ca.pem
# peer-client-cert-auth: true
# Restricts peers by common name or host, in case the CA also signs other certificates.
# peer-cert-allowed-hostname: n1.example.internal,n2.example.internal,n3.example.internal
# TLS1.2 or TLS1.3, and IANA names of cipher suites. Default: both versions, all secure suites.
# tls-min-version: TLS1.2
# cipher-suites: TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
# Authentication after `auth enable`: simple tokens need no configuration; for JSON Web Tokens see docs/operate/users.md.
# The audit log has one line of JSON for each administrative action and each rejection, without secrets.
auth-token: simple
# audit-log-path: /var/log/holdfast/audit.log
