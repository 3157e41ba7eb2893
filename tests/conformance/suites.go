//go:build suites

package main

// `go mod tidy` keeps what the tests of these packages need.
import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
