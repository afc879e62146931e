// The program of `make robustness`: one round of etcd's robustness traffic under faults, checked by etcd's validator.
//
//	robustness -bin FOLDER -folder FOLDER -scenario NAME -profile NUMBER [-etcd PROGRAM]
//
// The result goes to the standard output, and the steps to the standard error. The exit code is 3 if the validator
// has run out of time.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	. "holdfast/compat/etcd/harness"
)

const (
	roundTimeout  = 15 * time.Minute
	exitUndecided = 3
)

var (
	etcdProgram   = flag.String("etcd", "etcd", "the source of the scenario cutover")
	binFolder     = flag.String("bin", "target/debug", "folder with holdfast and holdfastctl")
	folder        = flag.String("folder", ".", "empty folder for data and logs; an absolute path")
	scenarioName  = flag.String("scenario", "faults", "a name in `scenarios`")
	profileNumber = flag.Int("profile", 0, "any number; the traffic profiles take turns")
)

// Each returns a summary of what it has checked.
var scenarios = map[string]func(profile) (string, error){
	"faults":     func(p profile) (string, error) { return recordFaults(p).check() },
	"switchover": func(p profile) (string, error) { return recordSwitchovers(p).check() },
	"cutover":    func(p profile) (string, error) { return recordCutover(p).check() },
	"tampered":   checkTampering,
	"rollback":   checkRollback,
}

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	time.AfterFunc(roundTimeout, func() { log.Fatalf("timeout: no end after %v", roundTimeout) })
	scenario := scenarios[*scenarioName]
	if scenario == nil {
		log.Fatalf("unknown scenario: %s", *scenarioName)
	}
	p := profiles[*profileNumber%len(profiles)]
	// The validator prints differences to the standard output.
	results := os.Stdout
	os.Stdout = os.Stderr
	fmt.Fprintf(results, "%s: ", p.name)
	summary, err := scenario(p)
	if errors.Is(err, errUndecided) {
		log.Print(err)
		os.Exit(exitUndecided)
	}
	Check(err)
	fmt.Fprintf(results, "ok in %.0f s: %s\n", Now().Seconds(), summary)
}
