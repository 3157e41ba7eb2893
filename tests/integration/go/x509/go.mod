// A module of its own, because it reports what etcd's version of Go accepts: see tests/tools/go.sh.
module metastore.io/tests/x509-cases

go 1.26.0
