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

var (
	etcdProgram = flag.String("etcd", "etcd", "the source's program")
	binFolder   = flag.String("bin", "target/debug", "folder with holdfast and holdfastctl")
	folder      = flag.String("folder", ".", "empty folder for data and logs")
	megabytes   = flag.Int("megabytes", 0, "measure with so many values")
	valueBytes  = flag.Int("value-bytes", 1024, "size of each value")
)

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
