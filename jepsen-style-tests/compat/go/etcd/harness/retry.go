package harness

import (
	"context"
	"log"
	"time"
)

const (
	RequestTimeout = 3 * time.Second
	// Generous, because the machine may be busy.
	StepTimeout  = 2 * time.Minute
	PollInterval = 100 * time.Millisecond
)

var programStart = time.Now()

// Now returns the time since the start of the program.
func Now() time.Duration { return time.Since(programStart) }

// Request calls a function with the timeout of one request.
func Request[T any](call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), RequestTimeout)
	defer cancel()
	return call(ctx)
}

// Await repeats a request until it succeeds. It returns the last error after StepTimeout.
func Await[T any](call func(context.Context) (T, error)) (T, error) {
	for deadline := Now() + StepTimeout; ; time.Sleep(PollInterval) {
		if value, err := Request(call); err == nil || Now() > deadline {
			return value, err
		}
	}
}

// Retry is like Await, but ends the program after StepTimeout.
func Retry[T any](goal string, call func(context.Context) (T, error)) T {
	value, err := Await(call)
	if err != nil {
		log.Fatalf("timeout: %s: %v", goal, err)
	}
	return value
}
