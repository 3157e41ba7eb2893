//go:build suites

package main

// These imports make `go mod tidy` keep the test dependencies of these packages.
import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
