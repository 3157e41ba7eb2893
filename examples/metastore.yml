# A configuration file for one member: metastore --config-file examples/metastore.yml
#
# The keys are the same as in etcd's configuration file, and docs/reference/configuration.md lists
# them all. If you use a file, the member ignores flags and environment variables. Durations are
# integers in nanoseconds, unless a comment says otherwise.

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

# These two are in milliseconds.
heartbeat-interval: 100
election-timeout: 1000

# 10 minutes.
watch-progress-notify-interval: 600000000000

log-level: info
log-outputs: [stderr]

# etcd does not have the following options.
# The storage engine: rocksdb or memory.
engine: rocksdb
# Serves the plain HTTP API under /kv, which is convenient with curl.
enable-http-api: true
