package main

import (
	"encoding/json"
	"log"
	"slices"
	"strings"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

// Faults to plant in a correct history, each with the error that it must cause.
var tamperings = []struct {
	error string
	plant func(*History)
}{
	{"event missing or repeated", func(h *History) {
		h.Watches[1] = slices.DeleteFunc(h.Watches[1], func(e Event) bool { return e.ModRevision == h.Cutover })
	}},
	{"event missing or repeated", func(h *History) { h.Watches[1] = slices.Insert(h.Watches[1], 0, h.Watches[1][0]) }},
	{"watches differ", func(h *History) { h.Watches[1][0].Version++ }},
	{"write and event differ", func(h *History) { afterCutover(h, KindPut).Value = "lost" }},
	{"not linearizable", func(h *History) { afterCutover(h, KindGet).Seen[0] = Register{Value: "never written"} }},
	// An old answer, as a fenced etcd would give it.
	{"not linearizable", func(h *History) {
		read := afterCutover(h, KindGet)
		read.Revision, read.Seen = h.First-1, map[int]Register{0: {}}
	}},
	{"lease expired early", func(h *History) {
		for i := range h.Leases {
			h.Leases[i].Renewed, h.Leases[i].Revoked = Never, Never
		}
	}},
	{"lock with two holders", func(h *History) { h.Holds = append(h.Holds, h.Holds[0]) }},
}

func afterCutover(h *History, kind string) *Operation {
	isAfter := func(op Operation) bool { return op.Kind == kind && op.Revision > h.Cutover }
	return &h.Operations[slices.IndexFunc(h.Operations, isAfter)]
}

// requireTamperingFails shows that the checks can fail, on copies of a correct history.
func requireTamperingFails(encoded []byte) {
	for _, tampering := range tamperings {
		var h History
		Check(json.Unmarshal(encoded, &h))
		tampering.plant(&h)
		if err := h.Check(); err == nil || !strings.Contains(err.Error(), tampering.error) {
			log.Fatalf("a tampered history must fail with %q, but the result is: %v", tampering.error, err)
		}
	}
	log.Printf("%d tampered histories have failed", len(tamperings))
}
