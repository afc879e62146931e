// Package harness starts clusters for all tests in Go, and has what else they share. A function that returns no error
// ends the program on one.
//
// It does not use `holdfast dev`, because the same tests run on etcd, and some put a proxy between the members.
//
// The module k8s has this folder as a symbolic link, because requiring this module would change the versions of
// Kubernetes' dependencies. So the package may import only what k8s.io/apiserver requires too.
package harness

import "log"

// Must returns the value, unless there is an error.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Check ends the program if there is an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
