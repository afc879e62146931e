// Package history checks what clients have seen: operations on a few keys, events, leases and locks.
package history

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	. "holdfast/compat/etcd/harness"
)

const (
	RegisterCount = 4
	Never         = time.Duration(math.MaxInt64 / 2)

	KindGet          = "get"
	KindPut          = "put"
	KindSwap         = "compare-and-swap"
	KindPutAndDelete = "put and delete"
)

// History is what the clients have seen. Its times count from the start of the program.
type History struct {
	// From this revision on, all writes are below AppPrefix.
	First int64
	// etcd's revision after the cut-over.
	Cutover    int64
	Operations []Operation
	// By client.
	Watches [][]Event
	Leases  []Lease
	Holds   []Hold
}

// Register is the zero value if its key does not exist.
type Register struct {
	Value                                string
	CreateRevision, ModRevision, Version int64
}

type Operation struct {
	Client       int
	IsAtHoldfast bool
	Call, Return time.Duration
	Kind         string
	Key          int
	// Unique, so that an event names its write.
	Value string
	// The ModRevision that KindSwap requires.
	Expected int64
	// With an error the outcome is unknown, unless etcd's fence has rejected it.
	Error    string
	IsFenced bool
	// From the header of the answer.
	Revision   int64
	HasWritten bool
	// By key, before the operation's own write.
	Seen map[int]Register
}

// nextKey is the one that KindPutAndDelete deletes.
func (op *Operation) nextKey() int { return (op.Key + 1) % RegisterCount }

type Change struct {
	Key        string
	IsDeletion bool
	Lease      int64
	Register
}

type Event struct {
	Change
	Received time.Duration
}

type Lease struct {
	Key string
	// For a key that several leases use in turn: the revision that has created it for this one.
	Revision int64
	TTL      time.Duration
	// When the grant returned, and when the last successful renewal was sent.
	Granted, Renewed time.Duration
	// When its client sent a revocation, and when it got "lease not found". Or Never.
	Revoked, Missed time.Duration
}

type Hold struct {
	Lock     string
	From, To time.Duration
}

// Check returns what is wrong with the history, if anything.
func (h *History) Check() error {
	if err := h.checkWatches(); err != nil {
		return err
	}
	events := slices.Clone(h.Watches[0])
	for _, watch := range h.Watches {
		for i := range events {
			events[i].Received = min(events[i].Received, watch[i].Received)
		}
	}
	return errors.Join(h.checkOperations(events), h.checkLeases(events), h.checkLocks())
}

// checkWatches requires that all watches have the same events: those of each revision, once.
func (h *History) checkWatches() error {
	for client, events := range h.Watches {
		revision, keys := h.First-1, []string{}
		for i, e := range events {
			if e.ModRevision == revision+1 {
				revision, keys = e.ModRevision, nil
			}
			if e.ModRevision != revision || slices.Contains(keys, e.Key) {
				return fmt.Errorf("event missing or repeated: client %d has %+v after revision %d", client, e, revision)
			}
			keys = append(keys, e.Key)
			// Both end with their only event of LastKey, so they differ before one of them ends.
			if other := h.Watches[0][i]; e.Change != other.Change {
				return fmt.Errorf("watches differ: client %d has %+v, client 0 has %+v", client, e, other)
			}
		}
	}
	return nil
}

// checkOperations matches writes with their events, which also decide the unknown outcomes, and then linearizes.
func (h *History) checkOperations(events []Event) error {
	puts := map[string]Event{}
	for _, e := range events {
		if _, isRepeated := puts[e.Value]; isRepeated {
			return fmt.Errorf("write applied twice: %+v", e)
		} else if strings.HasPrefix(e.Key, RegisterPrefix) && !e.IsDeletion {
			puts[e.Value] = e
		}
	}
	var answered []porcupine.Operation
	for _, op := range h.Operations {
		e, hasEvent := puts[op.Value]
		delete(puts, op.Value)
		if op.Error != "" && !op.IsFenced && hasEvent {
			op.Error, op.HasWritten, op.Revision, op.Return = "", true, e.ModRevision, e.Received
		}
		if op.HasWritten != hasEvent || hasEvent && op.Revision != e.ModRevision {
			return fmt.Errorf("write and event differ: %+v, %+v", op, e)
		} else if op.Error == "" {
			answered = append(answered, porcupine.Operation{Input: op, Call: int64(op.Call), Return: int64(op.Return)})
		}
	}
	if len(puts) > 0 {
		return fmt.Errorf("events without a write: %+v", puts)
	}
	model := porcupine.Model{
		Init: func() any { return store{} },
		Step: func(state, op, _ any) (bool, any) { return state.(store).apply(op.(Operation)) },
	}
	switch porcupine.CheckOperationsTimeout(model, answered, StepTimeout) {
	case porcupine.Ok:
		return nil
	case porcupine.Illegal:
		return errors.New("not linearizable")
	}
	return errors.New("the checker has timed out")
}

// store is the model. Its revision has gaps, because locks and leases also write.
type store struct {
	revision  int64
	registers [RegisterCount]Register
}

func (s store) apply(op Operation) (bool, store) {
	old := s.registers[op.Key]
	isValid := op.Revision > s.revision || op.Revision == s.revision && !op.HasWritten
	isValid = isValid && (op.Kind != KindSwap || op.HasWritten == (old.ModRevision == op.Expected))
	for key, seen := range op.Seen {
		isValid = isValid && seen == s.registers[key]
	}
	s.revision = op.Revision
	if op.HasWritten {
		s.registers[op.Key] = Register{op.Value, cmp.Or(old.CreateRevision, op.Revision), op.Revision, old.Version + 1}
	}
	if op.Kind == KindPutAndDelete {
		s.registers[op.nextKey()] = Register{}
	}
	return isValid, s
}

// checkLeases requires that each lease has lasted for its TTL after its last renewal, or until it was revoked.
func (h *History) checkLeases(events []Event) error {
	for _, l := range h.Leases {
		end := l.Missed
		later := events[sort.Search(len(events), func(i int) bool { return events[i].ModRevision > l.Revision }):]
		if i := slices.IndexFunc(later, func(e Event) bool { return e.IsDeletion && e.Key == l.Key }); i >= 0 {
			end = min(end, later[i].Received)
		}
		if end < min(l.Renewed+l.TTL, l.Revoked) {
			return fmt.Errorf("lease expired early: at %v: %+v", end, l)
		}
	}
	return nil
}

func (h *History) checkLocks() error {
	for i, one := range h.Holds {
		for _, other := range h.Holds[:i] {
			if one.Lock == other.Lock && one.From < other.To && other.From < one.To {
				return fmt.Errorf("lock with two holders: %+v, %+v", one, other)
			}
		}
	}
	return nil
}
