package main

import (
	"encoding/json"
	"log"
	"slices"
	"strings"

	. "holdfast/compat/etcd/harness"
)

// Faults to plant in a correct history, each with the error that it must cause.
var tamperings = []struct {
	error string
	plant func(*history)
}{
	{"event missing or repeated", func(h *history) {
		h.Watches[1] = slices.DeleteFunc(h.Watches[1], func(e event) bool { return e.ModRevision == h.Cutover })
	}},
	{"event missing or repeated", func(h *history) { h.Watches[1] = slices.Insert(h.Watches[1], 0, h.Watches[1][0]) }},
	{"watches differ", func(h *history) { h.Watches[1][0].Version++ }},
	{"write and event differ", func(h *history) { h.afterCutover(kindPut).Value = "lost" }},
	{"not linearizable", func(h *history) { h.afterCutover(kindGet).Seen[0] = register{Value: "never written"} }},
	// An old answer, as a fenced etcd would give it.
	{"not linearizable", func(h *history) {
		read := h.afterCutover(kindGet)
		read.Revision, read.Seen = h.First-1, map[int]register{0: {}}
	}},
	{"lease expired early", func(h *history) {
		for i := range h.Leases {
			h.Leases[i].Renewed, h.Leases[i].Revoked = never, never
		}
	}},
	{"lock with two holders", func(h *history) { h.Holds = append(h.Holds, h.Holds[0]) }},
}

func (h *history) afterCutover(kind string) *operation {
	isAfter := func(op operation) bool { return op.Kind == kind && op.Revision > h.Cutover }
	return &h.Operations[slices.IndexFunc(h.Operations, isAfter)]
}

// requireTamperingFails shows that the checks can fail, on copies of a correct history.
func requireTamperingFails(encoded []byte) {
	for _, tampering := range tamperings {
		var h history
		Check(json.Unmarshal(encoded, &h))
		tampering.plant(&h)
		if err := h.check(); err == nil || !strings.Contains(err.Error(), tampering.error) {
			log.Fatalf("a tampered history must fail with %q, but the result is: %v", tampering.error, err)
		}
	}
	log.Printf("%d tampered histories have failed", len(tamperings))
}
