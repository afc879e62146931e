package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"

	. "holdfast/compat/etcd/harness"
)

// requireError validates a history that is known to be wrong.
func (h *history) requireError(what string, expected error, timeout time.Duration) error {
	log.Println("validating", what)
	_, err := h.validate(timeout)
	if errors.Is(err, expected) {
		return nil
	} else if errors.Is(err, errUndecided) {
		return err
	}
	return fmt.Errorf("%s: got %v, expected %q", what, err, expected.Error())
}

// checkTampering requires that a correct history fails after each of several small changes, for the right reason.
func checkTampering(p profile) (string, error) {
	if !p.hasOldReads {
		p = profiles[0]
	}
	h := recordFaults(p)
	if _, err := h.check(); err != nil {
		return "", err
	}
	cases := []struct {
		what     string
		change   func() (undo func())
		expected error
	}{
		{"a wrong value in a read", func() func() { return h.changeRead(false) }, errNotLinearizable},
		{"a wrong value at an old revision", func() func() { return h.changeRead(true) }, errOldRead},
		{"a gap in a watch", h.dropEvents, errWatch},
		{"no persisted requests", func() func() { return replace(&h.persisted, nil) }, errSkipped},
	}
	for _, c := range cases {
		undo := c.change()
		if err := h.requireError(c.what, c.expected, validationTimeout); err != nil {
			return "", err
		}
		undo()
	}
	return fmt.Sprintf("%d changes and a timeout are noticed", len(cases)),
		h.requireError("without time", errUndecided, time.Nanosecond)
}

func replace[T any](target *T, value T) (undo func()) {
	old := *target
	*target = value
	return func() { *target = old }
}

// changeRead changes a value in the first read of the newest revision, or of an older one. For a later read, the
// validator would have to try many more orders.
func (h *history) changeRead(isOld bool) (undo func()) {
	var first *porcupine.Operation
	for _, client := range h.reports {
		for _, op := range client.KeyValue {
			read, response := op.Input.(model.EtcdRequest).Range, op.Output.(model.MaybeEtcdResponse)
			if response.Range == nil || len(response.Range.KVs) == 0 || first != nil && first.Call < op.Call {
				continue
			}
			if isOld && read.Revision > 0 && read.Revision < response.Revision || !isOld && read.Revision == 0 {
				first = &op
			}
		}
	}
	if first == nil {
		log.Fatal("too little traffic: no read to change")
	}
	return replace(&first.Output.(model.MaybeEtcdResponse).Range.KVs[0].Value, model.ToValueOrHash("never written"))
}

// dropEvents removes a response from the middle of a watch.
func (h *history) dropEvents() (undo func()) {
	for _, client := range h.reports {
		for _, watch := range client.Watch {
			var withEvents []*model.WatchResponse
			for number := range watch.Responses {
				if response := &watch.Responses[number]; len(response.Events) > 0 {
					withEvents = append(withEvents, response)
				}
			}
			if len(withEvents) >= 3 {
				return replace(&withEvents[1].Events, nil)
			}
		}
	}
	log.Fatal("too little traffic: no watch to change")
	return nil
}

// checkRollback requires that the validator notices a real loss of acknowledged writes. All data directories and the
// archive return to an earlier copy together, which the members cannot detect.
func checkRollback(p profile) (string, error) {
	c := newCluster("holdfast").startHoldfast()
	load := startTraffic(p, c)
	paths := []string{c.archive()}
	for _, m := range c.Members {
		paths = append(paths, m.DataDir)
	}
	c.killAll()
	for _, path := range paths {
		Must(exec.Command("cp", "--archive", "--sparse=always", path, path+".old").Output())
	}
	c.startAll()
	c.awaitWrites()
	c.killAll()
	log.Println("rolling back")
	for _, path := range paths {
		Check(os.RemoveAll(path))
		Check(os.Rename(path+".old", path))
	}
	c.startAll()
	c.awaitWrites()
	h := load.finish()
	h.awaitPersisted(func() []request { return readRequests(c) })
	c.killAll()
	return "the lost writes are noticed", h.requireError("a rollback", errNotLinearizable, validationTimeout)
}
