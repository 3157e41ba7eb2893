# Three members for development: docker compose --file examples/compose/three-members.yaml up --wait
# Clients use localhost:2379, localhost:2389 and localhost:2399.
x-member: &member
  image: metastore:0.1.0
  environment:
    ETCD_DATA_DIR: /var/lib/etcd
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s

services:
  a:
    <<: *member
    command: etcd --name=a --advertise-client-urls=http://a:2379 --initial-advertise-peer-urls=http://a:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: [data-a:/var/lib/etcd]
  b:
    <<: *member
    command: etcd --name=b --advertise-client-urls=http://b:2379 --initial-advertise-peer-urls=http://b:2380
    ports: ["127.0.0.1:2389:2379"]
    volumes: [data-b:/var/lib/etcd]
  c:
    <<: *member
    command: etcd --name=c --advertise-client-urls=http://c:2379 --initial-advertise-peer-urls=http://c:2380
    ports: ["127.0.0.1:2399:2379"]
    volumes: [data-c:/var/lib/etcd]

volumes:
  data-a:
  data-b:
  data-c:
