//go:build suites

// Package apiserver pins the version of kube-apiserver's storage tests. It is a module of its own
// because it needs a newer Go.
package apiserver

// These imports make `go mod tidy` keep the test dependencies of these packages.
import (
	_ "k8s.io/apiserver/pkg/storage/cacher"
	_ "k8s.io/apiserver/pkg/storage/cacher/consistency"
	_ "k8s.io/apiserver/pkg/storage/cacher/delegator"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/storagebackend/factory"
)
