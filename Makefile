# Development commands. `make help` lists them.
#
# Variables:
#   PROFILE=dev|release  build profile of `demo`; dev shares its build with `test`
#   SEEDS=50             `sim`: number of seeds, starting at SEED
#   SEED=1               `sim`: the first seed; without SEEDS, the only one
#   TEST=                `sim`: only tests whose name contains this; SKIP= leaves tests out
#   MUTANT=              `mutants`: only these planted bugs, separated by commas; without it, updates docs/TESTING.md
#   BENCH=...            `bench`: arguments for the load generator (`make bench BENCH=--help`); BENCH=kubernetes runs
#                        only the load of a Kubernetes control plane
#   N=100000             `differential`: number of requests; SEED and N of a report reproduce a difference
#   MINUTES=5            `jepsen`: duration; SEED=1234 sets the first seed; JEPSEN='--nemesis kill,one-way' etc.
#   MINUTES=20           `fuzz`: duration of each target; TARGET=request runs only that one
#   OBJECTS=50000        `kubernetes`: number of custom resources
#   MINUTES=5            `corruption`: duration; SEED sets the first seed, JEPSEN='--damage block' the kind
#   PODS=900             `kubernetes`: size of the deployment
#   BASELINE=v0.1.0      `semver`: the commit to compare with; default: the last tag, else a fixed commit
#   PGO=0                `dist`: a slower server, without profile-guided optimization and its second build
#   KEEP=1               `demo`: keep the data folder and the logs

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help deps nextest demo test check fix sim sim-new-seeds mutants jepsen failover differential bench
.PHONY: fuzz pgo dist install-test manifests console console-test docs
.PHONY: peers clientv3 kubernetes corruption model demo-restore archive examples semver

PROFILE ?= dev
BENCH ?=
bins := target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))

# nextest kills hanging tests (.config/nextest.toml); without it there is one timeout for the whole run. Evaluated when
# the tests start, after the target `nextest` has installed it.
run_tests = $(if $(shell cargo nextest --version 2>/dev/null),cargo nextest run --profile ci,$(cargo_test))
cargo_test := timeout --kill-after=10s 60m cargo test --no-fail-fast

# Simulator builds have their own target folder, so that both builds stay cached. Slightly optimized, because a seed
# takes seconds of CPU otherwise, and with debug assertions, because they find bugs.
sim_env := RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR=target/sim
sim_profile := $(foreach crate,client jepsen node proto,--config profile.dev.package.holdfast-$(crate).opt-level=1)
sim_profile += --config profile.dev.package.validit.debug-assertions=true
SEEDS ?= $(if $(filter command line environment,$(origin SEED)),1,50)
SEED ?= 1

help: ## list all commands
	@grep -E '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /  make \1\t/' | expand -t 22
	@sed -n 's/^#   /    /p' Makefile

deps: ## install missing packages on Debian, or print them
	@.ci/deps

nextest: deps
	@.ci/deps --nextest

demo: deps ## start three nodes in three zones, kill the leader, check that no write is lost
	cargo build --profile $(PROFILE) --workspace --bins
	@BIN=$(bins) KEEP=$(KEEP) deploy/demo.sh

demo-restore: deps ## delete a prefix by mistake and bring it back; then lose the cluster and restore it
	cargo build --profile $(PROFILE) --workspace --bins
	@BIN=$(bins) KEEP=$(KEEP) deploy/demo-restore.sh

test: nextest ## all tests: unit, tidy, processes, documentation, simulation
	@# With --tests, so that dependencies get the features of the tests, and are compiled once.
	cargo build --workspace --bins --tests
	@# Tests of processes mostly wait, so the simulator is built meanwhile. Its run below reports the errors of that.
	$(sim_env) nice -n 19 $(sim_cargo) --test sim --no-run >target/sim-build.log 2>&1 & \
	    trap 'kill $$(jobs -p) 2>/dev/null || true' EXIT; $(run_tests) --workspace; cargo test --workspace --doc; wait
	$(MAKE) --no-print-directory sim TEST=campaigns
	@# Scenarios vary less between seeds, and CI has one hour. Each runs on one core, so they run side by side.
	$(MAKE) --no-print-directory sim SKIP=campaigns SEEDS=2 sim_output=
	@# New seeds may find old bugs too, so their failures are only reported, with the command to replay them.
	@$(MAKE) --no-print-directory sim-new-seeds || echo "A FRESH SEED FOUND SOMETHING: replay it as printed above, and give it a row in docs/TESTING.md"

check: deps ## formatting, lints, tidy rules and links in comments, required before the tests
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings
	cargo test --workspace --test tidy
	RUSTDOCFLAGS="-D rustdoc::broken_intra_doc_links" cargo doc --workspace --no-deps --document-private-items
	@if cargo deny --version >/dev/null 2>&1; then cargo deny check; else echo "skipped: cargo-deny is not installed"; fi
	@if command -v shellcheck >/dev/null; then shellcheck deploy/*.sh deploy/compat/*.sh deploy/patroni/*.sh deploy/debian/* .ci/* .cargo/cxx; else echo "skipped: shellcheck is not installed"; fi

fix: deps ## fix formatting and lints automatically
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

# Seeds run in parallel; tests run one after another and print their output. The feature alone plants no bug.
sim_cargo := timeout --kill-after=10s 60m cargo test $(sim_profile) -p holdfast-jepsen --features mutants
sim_test := $(sim_env) $(sim_cargo)
sim_output := --nocapture --test-threads=1

sim: deps ## run the simulation tests with SEEDS=50 seeds, or only SEED=1234
	HOLDFAST_SIM_SEED=$(SEED) HOLDFAST_SIM_SEEDS=$(SEEDS) $(sim_test) --test sim $(TEST) -- \
	    $(if $(SKIP),--skip $(SKIP)) $(sim_output)

sim-new-seeds: deps ## run the simulation campaigns with 20 new seeds
	@$(MAKE) --no-print-directory sim TEST=campaigns SEED=$$(date +%s) SEEDS=20

model: deps ## check the repair of the Raft log in millions of states, with a model checker
	cargo test -p holdfast-node --test log_repair -- --include-ignored --nocapture --test-threads=1

mutants: deps ## check that the simulator finds each planted bug: all, or MUTANT=name
	HOLDFAST_MUTANT=$(MUTANT) HOLDFAST_SIM_SEED=$(SEED) \
	    HOLDFAST_MUTANTS_WRITE=$(if $(MUTANT),,$(CURDIR)/docs/TESTING.md) \
	    $(sim_test) --test mutants every_mutant -- --ignored --nocapture

# Without a sanitizer, because that needs a nightly compiler, and the decoders have no unsafe code. The profile is that of
# the tests, with its overflow checks, but optimized.
fuzz_dir := jepsen-style-tests/fuzz
fuzz_env := CARGO_PROFILE_DEV_LTO=off RUSTFLAGS=-Copt-level=1
fuzz: deps ## fuzz requests, connections and files, each target for MINUTES=20
	@cargo fuzz --version >/dev/null 2>&1 || cargo install --locked cargo-fuzz
	for target in $(or $(TARGET),$(notdir $(wildcard $(fuzz_dir)/corpus/*))); do \
	    mkdir -p target/fuzz/corpus/$$target target/fuzz/findings; \
	    $(fuzz_env) cargo fuzz run --fuzz-dir $(fuzz_dir) --target-dir target/fuzz --dev --sanitizer none \
	        --features libfuzzer $$target target/fuzz/corpus/$$target $(fuzz_dir)/corpus/$$target -- \
	        -max_total_time=$$(( 60 * $(or $(MINUTES),20) )) -timeout=10 -artifact_prefix=target/fuzz/findings/$$target-; \
	done

# Reports, timelines and logs are kept in target/jepsen.
jepsen: deps ## test real processes under random faults for MINUTES=5, and check each history
	cargo build --workspace --bins
	$(bins)/jepsen run --minutes $(or $(MINUTES),5) \
	    $(if $(filter command line environment,$(origin SEED)),--seed $(SEED)) $(JEPSEN)

# Results are added to target/corruption.jsonl.
corruption: deps ## damage files of real members for MINUTES=5, check that they recover, into docs/TESTING.md
	cargo build --profile $(PROFILE) --workspace --bins
	$(bins)/jepsen corruption --minutes $(or $(MINUTES),5) --seed $(SEED) --record target/corruption.jsonl \
	    --write docs/TESTING.md $(JEPSEN)

archive: deps ## test and measure the archive, on a directory and on SeaweedFS (S3) if `weed` is installed
	cargo build --release --workspace --bins
	deploy/compat/archive.sh

peers: ## build the newest etcd into target/peers, for comparisons; skipped without Go
	@deploy/compat/peers.sh

clientv3: deps peers ## test with etcd's Go client, on the newest etcd and on Holdfast; skipped without Go
	cargo build --workspace --bins
	@HOLDFAST_BIN=$(bins)/holdfast deploy/compat/run.sh clientv3

examples: deps ## run the Python and TypeScript examples; `test` runs those in Rust
	cargo build --workspace --bins
	@BIN=$(bins) deploy/compat/examples.sh

pgo: deps ## build a faster server with profile-guided optimization, into target/pgo
	deploy/pgo.sh

dist: deps ## build static binaries, a tarball and a Debian package into target/dist
	deploy/dist.sh

install-test: ## follow docs/INSTALL.md with the package of `dist`, on three containers; needs root
	deploy/compat/install.sh

manifests: deps ## apply deploy/kubernetes to a real API server; skipped without kube-apiserver
	cargo build --workspace --bins
	@BIN=$(bins) deploy/compat/manifests.sh

docs: deps ## run the commands of README.md and docs/ against a cluster
	cargo build --workspace --bins
	BIN=$(bins) deploy/compat/docs.py

# The result is committed, so that a build of the server needs no Node.js.
console: ## build the console from node/console/src; needs Node.js
	cd node/console && npm ci --ignore-scripts && npm run check && npm run build

console-test: deps console ## test the console in Chromium; screenshots go to target/console
	cargo build --workspace --bins
	cd node/console && BIN=$(CURDIR)/$(bins) npm test

# A breaking change passes only with a version number that allows it.
semver: ## check that the API of the client and proto crates is compatible with that of BASELINE
	@cargo semver-checks --version >/dev/null 2>&1 || { echo "run: cargo install --locked cargo-semver-checks"; exit 1; }
	cargo semver-checks -p holdfast-proto -p holdfast-client --all-features \
	    --baseline-rev $(or $(BASELINE),$$(git describe --tags --abbrev=0 2>/dev/null || echo 409940a))

failover: deps peers ## measure how long writes fail after a leader failure, into docs/BENCHMARKS.md
	cargo build --release --workspace --bins
	target/release/jepsen failover --write docs/BENCHMARKS.md --plot docs/failover.svg $(JEPSEN)

# In memory, because every put would wait for the disk.
differential: deps peers ## compare the answers of etcd and Holdfast to N=100000 random requests
	cargo build --workspace --bins
	TMPDIR=$$(test -w /dev/shm && echo /dev/shm || echo "$${TMPDIR:-/tmp}") \
	    $(bins)/differential --seed $(SEED) --requests $(or $(N),100000)

bench: deps peers ## benchmark this build, and etcd if installed, into docs/BENCHMARKS.md
	cargo build --release --workspace --bins
	target/release/bench $(if $(BENCH),$(BENCH),--write)
	$(if $(BENCH),,target/release/bench kubernetes --write)

kubernetes: deps peers ## run Kubernetes' storage tests, and API servers while members fail; skipped without Go
	cargo build --profile $(PROFILE) --workspace --bins
	HOLDFAST_BIN=$(bins)/holdfast OBJECTS=$(or $(OBJECTS),50000) PODS=$(or $(PODS),900) \
	    deploy/compat/kubernetes.sh
