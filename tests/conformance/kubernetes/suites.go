//go:build suites

// Package kubernetes pins the version of Kubernetes' integration tests. It is a module of its own
// because it replaces Kubernetes' staging modules.
package kubernetes

// These imports make `go mod tidy` keep the test dependencies of these packages.
import (
	_ "k8s.io/kubernetes/test/integration/apimachinery"
	_ "k8s.io/kubernetes/test/integration/apiserver"
	_ "k8s.io/kubernetes/test/integration/client"
	_ "k8s.io/kubernetes/test/integration/controlplane/transformation"
	_ "k8s.io/kubernetes/test/integration/etcd"
	_ "k8s.io/kubernetes/test/integration/garbagecollector"
)
