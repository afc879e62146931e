package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"

	. "holdfast/compat/etcd/harness"
)

const validationTimeout = 2 * time.Minute

var (
	errUndecided       = errors.New("undecided: the validator has run out of time")
	errSkipped         = errors.New("validation skipped")
	errAssumptions     = errors.New("history unfit for the validator")
	errNotLinearizable = errors.New("not linearizable")
	errWatch           = errors.New("wrong watch")
	errOldRead         = errors.New("wrong read at a given revision")
)

// history is what the clients have seen, and what the servers have executed.
type history struct {
	profile   profile
	reports   []report.ClientReport
	persisted []model.EtcdRequest
	// Of the acknowledged write of lastKey.
	lastValue string
}

// awaitPersisted reads the executed requests until they include the last write, because an archive lags.
func (h *history) awaitPersisted(read func() []request) {
	requests := Retry("the archive", func(context.Context) ([]request, error) {
		requests := read()
		if !slices.ContainsFunc(requests, func(r request) bool {
			return string(r.GetPut().GetKey()) == lastKey && string(r.GetPut().GetValue()) == h.lastValue
		}) {
			return nil, fmt.Errorf("the last write is not among %d requests", len(requests))
		}
		return requests, nil
	})
	for _, r := range requests {
		h.persisted = append(h.persisted, toModel(r))
	}
	h.dropIneffective()
}

// dropIneffective removes failed requests that must have had no effect, which can only make the check stricter. The
// validator would try each at all later times, and run out of time after a dozen or two.
func (h *history) dropIneffective() {
	// The executions that no answer accounts for.
	unanswered := map[string]int{}
	for _, r := range h.persisted {
		unanswered[repeatableName(r)]++
	}
	for _, client := range h.reports {
		for _, op := range client.KeyValue {
			if response := op.Output.(model.MaybeEtcdResponse); response.Error == "" && response.ClientError == "" {
				unanswered[repeatableName(op.Input.(model.EtcdRequest))]--
			}
		}
	}
	for number := range h.reports {
		client := &h.reports[number]
		client.KeyValue = slices.DeleteFunc(client.KeyValue, func(op porcupine.Operation) bool {
			r, failure := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse).Error
			// No client knows the lease of a failed grant.
			isIneffective := r.Type == model.LeaseGrant || repeatableName(r) != "" && unanswered[repeatableName(r)] == 0
			return failure != "" && isIneffective || strings.Contains(failure, "this cluster is not the primary")
		})
	}
}

// repeatableName identifies a write without a unique value, which the validator cannot find among the persisted
// requests. It is empty for other requests.
func repeatableName(r model.EtcdRequest) string {
	switch {
	case r.Compact != nil:
		return fmt.Sprint("compact ", r.Compact.Revision)
	case r.LeaseRevoke != nil:
		return fmt.Sprint("revoke ", r.LeaseRevoke.LeaseID)
	case r.Txn != nil && len(r.Txn.Conditions) == 0 && len(r.Txn.OperationsOnSuccess) == 1:
		if op := r.Txn.OperationsOnSuccess[0]; op.Type == model.DeleteOperation {
			return "delete " + op.Delete.Key
		}
	}
	return ""
}

// validate returns nil only if each validation has run and succeeded. The framework's own Error() also returns nil
// for those that it has skipped.
func (h *history) validate(timeout time.Duration) (validate.LinearizationResult, error) {
	logger := Must(zap.NewDevelopment(zap.AddStacktrace(zap.FatalLevel)))
	config := validate.Config{ExpectRevisionUnique: h.profile.requests.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(logger, config, h.reports, h.persisted, timeout)
	for _, part := range []struct {
		validate.Result
		violation error
	}{
		{result.Assumptions, errAssumptions},
		{result.Linearization.Result, errNotLinearizable},
		{result.Watch, errWatch},
		{result.Serializable, errOldRead},
	} {
		switch part.Status {
		case validate.Success:
		case validate.Failure:
			return result.Linearization, fmt.Errorf("%w: %s", part.violation, part.Message)
		case validate.Timeout, validate.DeadlineExceeded:
			return result.Linearization, errUndecided
		default:
			return result.Linearization, errSkipped
		}
	}
	return result.Linearization, nil
}

// check validates the history, and saves it if that fails.
func (h *history) check() (string, error) {
	linearization, err := h.validate(validationTimeout)
	if err == nil {
		return h.summarize()
	}
	encoded := Must(json.Marshal(map[string]any{"reports": h.reports, "persisted": h.persisted}))
	Check(os.WriteFile(filepath.Join(*folder, "history.json"), encoded, 0o600))
	if errors.Is(err, errNotLinearizable) {
		Check(porcupine.VisualizePath(linearization.Model, linearization.Info, filepath.Join(*folder, "history.html")))
	}
	return "", err
}

// summarize fails if a validation had nothing to check.
func (h *history) summarize() (string, error) {
	var answered, failed, oldReads, events int
	for _, client := range h.reports {
		events += client.WatchEventCount()
		for _, op := range client.KeyValue {
			if op.Output.(model.MaybeEtcdResponse).Error != "" {
				failed++
				continue
			}
			answered++
			if read := op.Input.(model.EtcdRequest).Range; read != nil && read.Revision != 0 {
				oldReads++
			}
		}
	}
	summary := fmt.Sprintf("%d answers, %d errors, %d persisted, %d events, %d reads at a revision",
		answered, failed, len(h.persisted), events, oldReads)
	if events == 0 || oldReads == 0 && h.profile.hasOldReads {
		return "", fmt.Errorf("too little traffic: %s", summary)
	}
	return summary, nil
}
