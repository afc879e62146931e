// Package suites imports etcd's suites, so that `go mod tidy` keeps the modules that their tests need.
package suites

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
