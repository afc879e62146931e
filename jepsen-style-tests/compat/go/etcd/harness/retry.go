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

// Retry repeats a request until it succeeds. It ends the program after StepTimeout.
func Retry[T any](goal string, call func(context.Context) (T, error)) T {
	for deadline := Now() + StepTimeout; ; time.Sleep(PollInterval) {
		value, err := Request(call)
		if err == nil {
			return value
		} else if Now() > deadline {
			log.Fatalf("timeout: %s: %v", goal, err)
		}
	}
}
