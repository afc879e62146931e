// Package harness has what the test programs of this module share. Its functions end the program on an error.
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
