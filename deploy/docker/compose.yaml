# Three members in three zones: docker compose -f deploy/docker/compose.yaml up --build
# All members run on one machine, so this only shows the configuration. In production, run each service in its zone.
x-member: &member
  image: holdfast
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: on-failure
  stop_grace_period: 30s

x-cluster: &cluster
  ETCD_DATA_DIR: /var/lib/holdfast/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  ETCD_INITIAL_CLUSTER_TOKEN: compose
  ETCD_INITIAL_CLUSTER_STATE: new

services:
  n1:
    <<: *member
    command: [serve, --name, n1, --zone, a]
    environment:
      <<: *cluster
      ETCD_ADVERTISE_CLIENT_URLS: http://n1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n1:2380
    volumes: ["n1:/var/lib/holdfast"]
    ports: ["127.0.0.1:2379:2379"]
  n2:
    <<: *member
    command: [serve, --name, n2, --zone, b]
    environment:
      <<: *cluster
      ETCD_ADVERTISE_CLIENT_URLS: http://n2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n2:2380
    volumes: ["n2:/var/lib/holdfast"]
    ports: ["127.0.0.1:22379:2379"]
  n3:
    <<: *member
    command: [serve, --name, n3, --zone, c]
    environment:
      <<: *cluster
      ETCD_ADVERTISE_CLIENT_URLS: http://n3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://n3:2380
    volumes: ["n3:/var/lib/holdfast"]
    ports: ["127.0.0.1:32379:2379"]

volumes:
  n1:
  n2:
  n3:
