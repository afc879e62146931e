# Three members in three zones. After `make image`: docker compose -f deploy/docker/compose.yaml up
# All members run on one machine, so this only shows the configuration. In production, run each service in its zone.
x-member: &member
  image: ${IMAGE:-holdfast:0.1.0}
  pull_policy: never
  restart: on-failure
  stop_grace_period: 30s

x-cluster: &cluster
  HOLDFAST_DATA_DIR: /var/lib/holdfast/data
  HOLDFAST_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  HOLDFAST_LISTEN_PEER_URLS: http://0.0.0.0:2380
  HOLDFAST_JOIN: http://n1:2380,http://n2:2380,http://n3:2380
  HOLDFAST_INITIAL_CLUSTER_TOKEN: compose

services:
  n1:
    <<: *member
    command: [serve, --name, n1, --zone, a]
    environment:
      <<: *cluster
      HOLDFAST_ADVERTISE_CLIENT_URLS: http://n1:2379
      HOLDFAST_INITIAL_ADVERTISE_PEER_URLS: http://n1:2380
    volumes: ["n1:/var/lib/holdfast"]
    ports: ["127.0.0.1:2379:2379"]
  n2:
    <<: *member
    command: [serve, --name, n2, --zone, b]
    environment:
      <<: *cluster
      HOLDFAST_ADVERTISE_CLIENT_URLS: http://n2:2379
      HOLDFAST_INITIAL_ADVERTISE_PEER_URLS: http://n2:2380
    volumes: ["n2:/var/lib/holdfast"]
    ports: ["127.0.0.1:22379:2379"]
  n3:
    <<: *member
    command: [serve, --name, n3, --zone, c]
    environment:
      <<: *cluster
      HOLDFAST_ADVERTISE_CLIENT_URLS: http://n3:2379
      HOLDFAST_INITIAL_ADVERTISE_PEER_URLS: http://n3:2380
    volumes: ["n3:/var/lib/holdfast"]
    ports: ["127.0.0.1:32379:2379"]
  # Creates the cluster at the first start, and does nothing at later ones.
  init:
    image: ${IMAGE:-holdfast:0.1.0}
    pull_policy: never
    entrypoint: [holdfastctl]
    command: [--endpoints, "n1:2379,n2:2379,n3:2379", init, --timeout, 1m]
    depends_on: [n1, n2, n3]

volumes:
  n1:
  n2:
  n3:
