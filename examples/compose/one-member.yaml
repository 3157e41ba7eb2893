# One member for development: docker compose --file examples/compose/one-member.yaml up --wait
# Clients use localhost:2379, and the web UI is at http://localhost:2379/ui/.
services:
  metastore:
    image: metastore:0.1.0
    command:
      - etcd
      - --data-dir=/var/lib/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://metastore:2379
      - --enable-http-api
    ports: ["127.0.0.1:2379:2379"]
    volumes: [data:/var/lib/etcd]
    healthcheck:
      test: [CMD, etcdctl, endpoint, health]
      interval: 5s

volumes:
  data:
