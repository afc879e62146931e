// The program of `make migrations`: moves a new etcd to a new Holdfast, both with three members, TLS and users.
//
//	migrations -etcd PROGRAM -bin FOLDER -folder FOLDER [-megabytes N -value-bytes N]
//
// It runs one round under kills and checks the history. With -megabytes it measures instead, and kills no member.
// The result goes to the standard output, and the steps to the standard error.
package main

import (
	"context"
	"flag"
	"log"
	"sync"
	"time"
)

const (
	requestTimeout = 3 * time.Second
	// Generous, because the machine may be busy.
	stepTimeout  = 2 * time.Minute
	pollInterval = 100 * time.Millisecond
)

var (
	etcdProgram = flag.String("etcd", "etcd", "the source's program")
	binFolder   = flag.String("bin", "target/debug", "folder with holdfast and holdfastctl")
	folder      = flag.String("folder", ".", "empty folder for data and logs")
	megabytes   = flag.Int("megabytes", 0, "measure with so many values")
	valueBytes  = flag.Int("value-bytes", 1024, "size of each value")
)

var programStart = time.Now()

func now() time.Duration { return time.Since(programStart) }

// request calls a function with the timeout of one request.
func request[T any](call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	return call(ctx)
}

// retry repeats a request until it succeeds. It ends the program after stepTimeout.
func retry[T any](goal string, call func(context.Context) (T, error)) T {
	for deadline := now() + stepTimeout; ; time.Sleep(pollInterval) {
		value, err := request(call)
		if err == nil {
			return value
		} else if now() > deadline {
			log.Fatalf("timeout: %s: %v", goal, err)
		}
	}
}

// loops are goroutines that repeat a step until they are stopped.
type loops struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newLoops() *loops {
	ctx, cancel := context.WithCancel(context.Background())
	return &loops{ctx: ctx, cancel: cancel}
}

func (l *loops) repeat(interval time.Duration, step func()) {
	l.running.Go(func() {
		for l.sleep(interval) {
			step()
		}
	})
}

// sleep returns false when the loops are stopped.
func (l *loops) sleep(duration time.Duration) bool {
	select {
	case <-l.ctx.Done():
	case <-time.After(duration):
	}
	return l.ctx.Err() == nil
}

func (l *loops) stop() {
	l.cancel()
	l.running.Wait()
}

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	if *megabytes > 0 {
		measure()
	} else {
		runRound()
	}
}
