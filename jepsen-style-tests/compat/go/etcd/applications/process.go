package main

import (
	"encoding/json"
	"io"
	"log"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

// Kinds of operations, besides those of the history.
const (
	// Value names the lock. The answer has HasWritten if it is acquired, its key as Value, and a Revision at which that
	// key was the holder's. The application then renews the lock's lease.
	kindLock = "lock"
	// Releases the lock that this Client holds, and revokes its lease.
	kindUnlock = "unlock"
)

// A call that takes this long has failed.
const callTimeout = 10 * time.Second

// report is a line of an application's output. It has one of the fields.
type report struct {
	Answer *Operation `json:",omitempty"`
	Event  *Change    `json:",omitempty"`
}

// process is a running application. Its arguments are its endpoints, and the revision from which it watches AppPrefix.
// Each line of its input is an Operation in JSON, which it executes at once, and reports with the results filled in.
// It exits at its first error.
type process struct {
	*os.Process
	language string
	mutex    sync.Mutex
	input    io.Writer
	// By Client. Each has one operation at a time.
	waiting map[int]chan Operation
}

func startProcess(language string, arguments []string, onEvent func(Change)) *process {
	command := exec.Command(arguments[0], arguments[1:]...)
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p := &process{language: language, input: Must(command.StdinPipe()), waiting: map[int]chan Operation{}}
	output := json.NewDecoder(Must(command.StdoutPipe()))
	Check(command.Start())
	p.Process = command.Process
	go func() {
		for {
			var line report
			if err := output.Decode(&line); err != nil {
				log.Fatalf("the application in %s has failed: %v", language, err)
			} else if line.Event != nil {
				onEvent(*line.Event)
				continue
			}
			p.mutex.Lock()
			p.waiting[line.Answer.Client] <- *line.Answer
			p.mutex.Unlock()
		}
	}()
	return p
}

// call returns the operation with its results and times.
func (p *process) call(op Operation, timeout time.Duration) Operation {
	answered := make(chan Operation, 1)
	op.Call, op.Seen = Now(), map[int]Register{}
	p.mutex.Lock()
	p.waiting[op.Client] = answered
	Check(json.NewEncoder(p.input).Encode(op))
	p.mutex.Unlock()
	select {
	case op = <-answered:
		op.Return = Now()
	case <-time.After(timeout):
		log.Fatalf("%s: no answer to %q after %v", p.language, op.Kind, timeout)
	}
	return op
}
