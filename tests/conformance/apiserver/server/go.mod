// Replaces etcd's server module: see embed/embed.go.
module go.etcd.io/etcd/server/v3

go 1.27.0
