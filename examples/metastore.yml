# A configuration file for one member: metastore --config-file examples/metastore.yml
#
# The keys are the same as in etcd's file; docs/reference/configuration.md lists them all. With a
# file, flags and environment variables are ignored. Durations are integer nanoseconds.

name: one
data-dir: one.metastore

# The URLs to listen on, and those advertised to clients and peers.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380

# The initial members; ignored once the data directory exists.
initial-cluster: one=http://127.0.0.1:2380
initial-cluster-state: new
initial-cluster-token: example

# Milliseconds.
heartbeat-interval: 100
election-timeout: 1000

# 10 minutes.
watch-progress-notify-interval: 600000000000

log-level: info
log-outputs: [stderr]

# MetaStore only: rocksdb or memory.
engine: rocksdb
# MetaStore only: keys under /kv, for curl.
enable-http-api: true
