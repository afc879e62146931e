package main

import (
	"bytes"
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

//go:embed crd.yaml
var crd string

const widgetManifest = `apiVersion: compat.example.com/v1
kind: Widget
metadata: {namespace: manual, name: %s}
spec: {count: %d}
`

const manualNamespace = "manual"

// Time for one command, which may wait for a rollout.
const commandTimeout = 10 * time.Minute

// Kubectl runs kubectl against one API server.
type Kubectl struct {
	binary string
	server *APIServer
}

func (k *Kubectl) command(ctx context.Context, input string, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, k.binary, arguments...)
	command.Env = append(os.Environ(), "KUBECONFIG="+k.server.Kubeconfig, "HOME="+filepath.Dir(k.server.Kubeconfig))
	command.Stdin = strings.NewReader(input)
	return command
}

// Run returns the output of kubectl. Its error output is part of the error.
func (k *Kubectl) Run(ctx context.Context, input string, arguments ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	command := k.command(ctx, input, arguments...)
	var output, problems bytes.Buffer
	command.Stdout, command.Stderr = &output, &problems
	if err := command.Run(); err != nil {
		return output.String(), fmt.Errorf("kubectl %s: %w: %s", strings.Join(arguments, " "), err, problems.String())
	}
	return output.String(), nil
}

// expect runs kubectl and checks that its output contains a text.
func (k *Kubectl) expect(ctx context.Context, text, input string, arguments ...string) error {
	output, err := k.Run(ctx, input, arguments...)
	if err == nil && !strings.Contains(output, text) {
		err = fmt.Errorf("unexpected output of kubectl %s: %q does not contain %q", strings.Join(arguments, " "), output, text)
	}
	return err
}

// define creates the custom resource and its namespaces, and waits until it is served.
func (k *Kubectl) define(ctx context.Context) error {
	manifests := crd
	for _, name := range allNamespaces() {
		manifests += fmt.Sprintf("---\napiVersion: v1\nkind: Namespace\nmetadata: {name: %s}\n", name)
	}
	if err := k.expect(ctx, "created", manifests, "create", "-f", "-"); err != nil {
		return err
	}
	return k.expect(ctx, "condition met", "", "wait", "--for=condition=Established", "--timeout=60s",
		"crd/widgets.compat.example.com")
}

// tryCommands runs an administrator's commands on single objects: apply with two owners of a field, watch, patch,
// delete.
func (k *Kubectl) tryCommands(ctx context.Context) error {
	apply := []string{"apply", "--server-side", "-f", "-", "--field-manager"}
	first := fmt.Sprintf(widgetManifest, "one", 1)
	if err := k.expect(ctx, "serverside-applied", first, append(apply, "first")...); err != nil {
		return err
	}
	_, err := k.Run(ctx, fmt.Sprintf(widgetManifest, "one", 2), append(apply, "second")...)
	if err == nil || !strings.Contains(err.Error(), `conflict with "first"`) {
		return fmt.Errorf("expected a conflict with the first owner of a field: %v", err)
	}

	watching, stop := context.WithCancel(ctx)
	defer stop()
	log := filepath.Join(filepath.Dir(k.server.Kubeconfig), "events")
	events, err := os.Create(log)
	if err != nil {
		return err
	}
	defer events.Close()
	watch := k.command(watching, "", "get", "widgets", "-n", manualNamespace, "--watch", "--output-watch-events",
		"-o", "jsonpath={.type}:{.object.metadata.name}:{.object.spec.count} ")
	watch.Stdout = events
	if err := watch.Start(); err != nil {
		return err
	}
	if err := waitForText(log, "ADDED:one:1"); err != nil {
		return err
	}
	steps := []struct {
		text, input string
		arguments   []string
	}{
		{"serverside-applied", fmt.Sprintf(widgetManifest, "one", 2), append(apply, "second", "--force-conflicts")},
		{"created", fmt.Sprintf(widgetManifest, "two", 1), []string{"create", "-f", "-"}},
		{"patched", "", []string{"patch", "-n", manualNamespace, "widget", "two", "--type=merge", "-p", `{"spec":{"count":7}}`}},
		{"7", "", []string{"get", "-n", manualNamespace, "widget", "two", "-o", "jsonpath={.spec.count}"}},
		{"two", "", []string{"get", "-n", manualNamespace, "widgets", "-o", "name"}},
		{"deleted", "", []string{"delete", "-n", manualNamespace, "widgets", "--all"}},
	}
	for _, step := range steps {
		if err := k.expect(ctx, step.text, step.input, step.arguments...); err != nil {
			return err
		}
	}
	if err := waitForText(log, "MODIFIED:one:2", "ADDED:two:1", "MODIFIED:two:7", "DELETED:two:7"); err != nil {
		return err
	}
	stop()
	watch.Wait()
	return nil
}

// waitForText waits until a file contains all these texts.
func waitForText(path string, texts ...string) error {
	for deadline := time.Now().Add(watchTimeout); ; time.Sleep(50 * time.Millisecond) {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		isMissing := func(text string) bool { return !strings.Contains(string(content), text) }
		if !slices.ContainsFunc(texts, isMissing) {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("events missing in kubectl get --watch: %q does not contain all of %q", content, texts)
		}
	}
}

// count lists all objects in pages and returns their number.
func (k *Kubectl) count(ctx context.Context) (int, error) {
	output, err := k.Run(ctx, "", "get", "widgets", "--all-namespaces", "--chunk-size=500", "-o", "name")
	return strings.Count(output, "\n"), err
}
