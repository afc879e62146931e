# Development commands. `make help` lists them.
#
# Variables:
#   PROFILE=dev|release  build profile of `demo`; dev shares its build with `test`
#   SEEDS=50             `sim`: number of seeds, starting at SEED
#   SEED=1               `sim`: the first seed; without SEEDS, the only one
#   TEST=                `test`, `sim`: only tests whose name contains this; SKIP= leaves tests of `sim` out
#   MUTANT=              `mutants`: only these planted bugs, separated by commas
#   BENCH=...            `bench`: arguments for the load generator (`make bench BENCH=--help`); default: features;
#                        BENCH=zones or workloads measures latencies; BENCH=large loads 10 million keys
#   N=100000             `differential`: number of requests; SEED and N of a report reproduce a difference
#   MINUTES=5            `jepsen`: duration; SEED=1234 sets the first seed; JEPSEN='--nemesis kill,one-way' etc.
#   MINUTES=20           `fuzz`: duration of each target; TARGET=request runs only that one
#   AGENT=1              `clientv3`, `robustness`, `kubernetes`: the clients go through `holdfast agent`
#   OBJECTS=50000        `kubernetes`: number of custom resources
#   MINUTES=5            `corruption`: duration; SEED sets the first seed, JEPSEN='--damage block' the kind
#   PODS=900             `kubernetes`: size of the deployment
#   BASELINE=v0.1.0      `semver`, `upgrade-test`: the earlier commit; default: the last tag, else a fixed commit
#   PGO=0                `dist`: a slower server, without profile-guided optimization and its second build
#   ARCH=arm64           `dist`, `image`: build for that architecture, or for amd64; default: that of this machine
#   PREFIX=~/.cargo      `install`: the programs go into its folder bin
#   BIN=                 `image`, `helm-test`, `etcd-suites`: take the programs from this folder, and build none
#   IMAGE=holdfast:0.1.0 `image`: its name
#   STEPS=               `helm-test`: only these steps of jepsen-style-tests/compat/helm/run.sh, separated by spaces
#   JOBS=2               `etcd-suites`: tests at the same time; TEST='common/.*' selects some, RESUME=1 continues a run
#   KEEP=1               `demo`: keep the data folder and the logs; `helm-test`: keep the cluster for the next run

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help

PROFILE ?= dev
BENCH ?=
bins := target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
# With --workspace and the smallest example, so that dependencies get the features that they have in the tests.
# Otherwise `make test` would compile tokio, and all that uses it, a second time.
programs := --workspace --bin holdfast --bin holdfastctl $(if $(filter dev,$(PROFILE)),--example put_get)

# Simulator builds have their own target folder, so that both builds stay cached. Slightly optimized, because a seed
# takes seconds of CPU otherwise, and with debug assertions, because they find bugs.
sim_env := RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR=target/sim
sim_profile := $(foreach crate,admin agent base client jepsen node proto store,--config profile.dev.package.holdfast-$(crate).opt-level=1)
sim_profile += --config profile.dev.package.validit.debug-assertions=true
SEEDS ?= $(if $(filter command line environment,$(origin SEED)),1,50)
SEED ?= 1

shell_scripts := .cargo/cxx .cargo/empty-cc .ci/deps .ci/lint .ci/run .ci/test deploy/debian/* deploy/*.sh deploy/*/*.sh docs/demos/*.sh
shell_scripts += .ci/*.sh .ci/release/*.sh jepsen-style-tests/*/*.sh jepsen-style-tests/compat/*/*.sh

help:
	@sed -nE 's/^##@ (.*)/\n\1/p; s/^([a-z0-9-]+):.*## /  make \1\t/p' Makefile | expand -t 22 | tail -n +2
	@printf '\nVariables\n'
	@sed -n 's/^#   /  /p' Makefile

##@ Try it
.PHONY: demo demo-restore demo-region demo-migrate install

demo: deps ## start three nodes in three zones, kill and freeze the leader, check that no write is lost
	cargo build --profile $(PROFILE) $(programs)
	@BIN=$(bins) KEEP=$(KEEP) docs/demos/failover.sh

demo-restore: deps ## delete a prefix by mistake and bring it back; then lose the cluster and restore it
	cargo build --profile $(PROFILE) $(programs)
	@BIN=$(bins) KEEP=$(KEEP) docs/demos/restore.sh

demo-region: deps ## switch to a second region and back; then lose a region, and list the writes that were lost
	cargo build --profile $(PROFILE) $(programs)
	@BIN=$(bins) KEEP=$(KEEP) docs/demos/region.sh

demo-migrate: ## move a running etcd to Holdfast, with a writer, a watcher and a lock
	@.ci/deps --etcd
	cargo build --profile $(PROFILE) $(programs)
	@BIN=$(bins) KEEP=$(KEEP) docs/demos/migrate.sh

# Not `cargo install --git`, which ignores .cargo/config.toml, and builds each program with its own dependencies.
PREFIX ?= $(or $(CARGO_HOME),$(HOME)/.cargo)
install: deps ## build optimized programs, and copy them to ~/.cargo/bin
	cargo build --release --locked --workspace --bin holdfast --bin holdfastctl
	install -D --target-directory $(PREFIX)/bin target/release/holdfast{,ctl}

##@ Develop
.PHONY: deps test-deps fix check test test-long test-slow console console-test

deps: ## install missing packages on Debian, or print them
	@.ci/deps

test-deps:
	@.ci/deps --test

fix: deps ## fix formatting and lints automatically, and update the chart's copies of alerts and dashboards
	cp deploy/prometheus/alerts.yaml deploy/grafana/*.json deploy/helm/holdfast/files
	cargo fmt --all
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

check: ## formatting, lints, tidy rules, licenses
	@.ci/deps --check
	cargo fmt --all --check
	shellcheck $(shell_scripts)
	.ci/lint
	@# A chart can read only its own files, and Helm warns of a link at each command.
	@for file in deploy/prometheus/alerts.yaml deploy/grafana/*.json; do \
	    cmp $$file deploy/helm/holdfast/files/$${file##*/} || { echo "run: make fix"; exit 1; }; done
	@# Not the advisories, which need the internet: `cargo deny check advisories`.
	cargo deny --log-level error check bans licenses sources
	cargo clippy --workspace --all-targets -- -D warnings
	@# In the workspace, the server turns on features that an application's build lacks.
	cargo clippy -p holdfast-client --no-default-features -- -D warnings
	cargo test --workspace --test tidy

test: test-deps ## the tests to run before a commit; TEST=name runs only matching ones, of all suites
	@.ci/test short $(TEST)

test-long: test-deps ## the other tests of CI: processes under faults, and the simulator's scenarios
	@jepsen-style-tests/compat/peers.sh 3.5
	@.ci/test long

test-slow: test-deps ## the tests that load the machine or wait for long, and the probes; they run every night
	@.ci/test slow

# The result is committed, so that a build of the server needs no Node.js.
console: ## build the console from node/console/src; needs Node.js
	cd node/console && npm ci --ignore-scripts && npm run check && npm run build

console-test: deps console ## test the console in Chromium; screenshots go to target/console
	@.ci/deps --etcd
	cargo build --workspace --bins
	cd node/console && BIN=$(CURDIR)/$(bins) npm test

##@ Search for bugs
.PHONY: sim sim-build mutants model fuzz jepsen corruption soak archive regions migrations applications

# Seeds run in parallel; tests run one after another and print their output. The feature alone plants no bug.
sim_test := $(sim_env) timeout --kill-after=10s 60m cargo test $(sim_profile) -p holdfast-jepsen --features mutants
sim_output := --nocapture --test-threads=1

sim: deps ## run the simulation tests with SEEDS=50 seeds, or only SEED=1234
	HOLDFAST_SIM_SEED=$(SEED) HOLDFAST_SIM_SEEDS=$(SEEDS) $(sim_test) --test sim $(TEST) -- \
	    $(addprefix --skip ,$(SKIP)) $(sim_output)

sim-build: deps
	$(sim_test) --test sim --no-run

mutants: deps ## check that the simulator finds each planted bug: all, or MUTANT=name
	HOLDFAST_MUTANT=$(MUTANT) HOLDFAST_SIM_SEED=$(SEED) $(sim_test) --test sim every_mutant -- --ignored --nocapture

model: deps ## check log repair and early commits in millions of states, with a model checker
	cargo test -p holdfast-node --test log_repair -- --include-ignored --nocapture --test-threads=1

# Without a sanitizer, because that needs a nightly compiler, and the decoders have no unsafe code. The profile is that of
# the tests, with its overflow checks, but optimized.
fuzz_dir := jepsen-style-tests/fuzz
fuzz_env := RUSTFLAGS=-Copt-level=1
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
corruption: deps ## damage files of real members for MINUTES=5, check that they recover
	cargo build --profile $(PROFILE) --workspace --bins
	$(bins)/jepsen corruption --minutes $(or $(MINUTES),5) --seed $(SEED) --record target/corruption.jsonl $(JEPSEN)

# Optimized, because an unoptimized server needs a core for this load. The plot is target/soak/usage.svg.
soak: deps ## run load, faults and maintenance for MINUTES=120, and check that memory, threads and disk stay flat
	cargo build --release --workspace --bin holdfast --bin holdfastctl --bin jepsen
	target/release/jepsen soak --minutes $(or $(MINUTES),120) --seed $(SEED)

archive: deps ## test and measure the archive, on a directory and on SeaweedFS (S3) if `weed` is installed
	cargo build --release --workspace --bins
	jepsen-style-tests/compat/archive.sh

regions: deps ## switch between two clusters under load, ROUNDS=50 times; needs Go, HAProxy and SeaweedFS
	cargo build --profile $(PROFILE) $(programs)
	BIN=$(bins) ROUNDS=$(ROUNDS) TEST=$(TEST) jepsen-style-tests/compat/regions.sh

migrations: test-deps ## move from etcd 3.4 to 3.7 under load and kills, ROUNDS=30 times; TEST=measure times it; needs Go
	cargo build --profile $(PROFILE) $(programs)
	BIN=$(bins) jepsen-style-tests/compat/migrations.sh

applications: deps ## run Go, Python and Node.js clients through the agent while members fail, ROUNDS=50 times
	cargo build --profile $(PROFILE) $(programs)
	BIN=$(bins) jepsen-style-tests/compat/applications.sh

##@ Compare with etcd
.PHONY: peers differential clientv3 etcd-suites robustness kubernetes

peers: ## build the newest etcd and 3.5 into target/peers, for comparisons; skipped without Go
	@jepsen-style-tests/compat/peers.sh
	@jepsen-style-tests/compat/peers.sh 3.5

# In memory, because every put would wait for the disk.
differential: deps peers ## compare the answers of etcd and Holdfast to N=100000 random requests
	cargo build --workspace --bins
	TMPDIR=$$(test -w /dev/shm && echo /dev/shm || echo "$${TMPDIR:-/tmp}") \
	    $(bins)/differential --seed $(SEED) --requests $(or $(N),100000)
	@# The table of methods and callers lists etcd's differences, and must hold on etcd 3.7 too.
	[ ! -x target/peers/etcd ] || HOLDFAST_JEPSEN_SERVER=etcd HOLDFAST_ETCD_BIN=$(CURDIR)/target/peers/etcd \
	    cargo test --workspace --test process access_table_holds

clientv3: deps peers ## test with etcd's Go client, on the newest etcd and on Holdfast; skipped without Go
	cargo build --workspace --bins
	@HOLDFAST_BIN=$(bins)/holdfast jepsen-style-tests/compat/run.sh clientv3

etcd-suites: deps ## run etcd's own end-to-end tests on Holdfast, and compare with the expected failures; needs Go
	$(if $(BIN),,cargo build --profile $(PROFILE) $(programs))
	BIN=$(or $(BIN),$(bins)) jepsen-style-tests/compat/etcd-suites.py

robustness: deps ## run etcd's robustness traffic and validator under faults, ROUNDS=5 times in each scenario; needs Go
	cargo build --profile $(PROFILE) $(programs)
	BIN=$(bins) jepsen-style-tests/compat/robustness.sh

kubernetes: deps peers ## run Kubernetes' storage tests, and API servers while members fail; skipped without Go
	cargo build --profile $(PROFILE) --workspace --bins
	HOLDFAST_BIN=$(bins)/holdfast OBJECTS=$(or $(OBJECTS),50000) PODS=$(or $(PODS),900) \
	    jepsen-style-tests/compat/kubernetes.sh

##@ Measure
.PHONY: bench failover stability

bench: deps peers ## benchmark this build, and etcd if installed
	cargo build --release --workspace --bins
	target/release/bench $(or $(BENCH),features)

failover: deps peers ## measure how long writes stop after a member fails; the plot is target/failover.svg
	cargo build --release --workspace --bins
	target/release/jepsen failover --plot target/failover.svg $(JEPSEN)

stability: deps peers ## count needless elections with busy cores, CPU quotas, stalling disks and bad links
	cargo build --release --workspace --bins
	target/release/jepsen stability $(JEPSEN)

##@ Documents
.PHONY: docs examples reference site rustdoc

docs: examples ## run the commands and the programs of README.md and docs/ against a cluster
	BIN=$(bins) jepsen-style-tests/compat/docs.py

examples: deps ## run the examples in Rust, Go, Python and TypeScript
	cargo build --workspace --bins --examples
	@BIN=$(bins) jepsen-style-tests/compat/examples.sh

reference: test-deps ## rewrite the pages of docs/reference that are generated from the code
	@UPDATE_GOLDEN=1 .ci/test short reference_page

site: ## build the documents into target/site, and check their links; needs mdBook
	@.ci/site.py

rustdoc: deps ## build the documents of the crates into target/doc, and check the links in comments
	RUSTDOCFLAGS="-D rustdoc::broken_intra_doc_links" cargo doc --workspace --no-deps --document-private-items

##@ Release
.PHONY: pgo dist image release fixture semver upgrade-test cross-test macos-check install-test helm-test

pgo: deps ## build a faster server with profile-guided optimization, into target/pgo
	.ci/release/pgo.sh

dist: deps ## build static binaries, a tarball and a Debian package into target/dist
	.ci/release/dist.sh

image: $(if $(BIN),,dist) ## build the container image from the binaries of `dist`; needs docker, podman or buildah
	deploy/docker/build.sh

release: deps ## build all files of a release into target/artifacts; it names the programs that it needs
	.ci/release/release.sh

fixture: test-deps ## save a data directory and archives of this version, which later versions must open
	@! git rev-parse --quiet --verify "refs/tags/v$$(cargo pkgid -p holdfast-node | sed 's/.*@//')" >/dev/null || \
	    { echo "this version is released, so its fixture must not change: raise the version first"; exit 1; }
	cargo build $(programs)
	cargo test --workspace --test process save_fixture -- --ignored

# A breaking change passes only with a version number that allows it.
semver: ## check that the API of the client and proto crates is compatible with that of BASELINE
	@cargo semver-checks --version >/dev/null 2>&1 || { echo "run: cargo install --locked cargo-semver-checks"; exit 1; }
	cargo semver-checks -p holdfast-proto -p holdfast-client --all-features \
	    --baseline-rev $(or $(BASELINE),$$(git describe --tags --abbrev=0 2>/dev/null || echo 409940a))

# In a target folder of its own, because its programs have the same names.
upgrade-test: test-deps ## upgrade from the build of BASELINE under load, go back, and upgrade again
	rm -rf target/baseline/source && mkdir -p target/baseline/source
	git archive $(or $(BASELINE),$$(git describe --tags --abbrev=0 HEAD^ 2>/dev/null || echo 53be745a)) | \
	    tar -xm -C target/baseline/source
	cd target/baseline/source && CARGO_TARGET_DIR=.. cargo build --locked --bin holdfast
	cargo build $(programs)
	HOLDFAST_OLD_BIN=$(CURDIR)/target/baseline/debug/holdfast \
	    cargo test --workspace --test process earlier_build -- --ignored --nocapture

cross-test: test-deps $(if $(BIN),,dist) ## with ARCH=arm64: run members of `dist` in qemu-user, beside native ones
	cargo build $(programs)
	printf '#!/bin/sh\nexec qemu-%s "%s" "$$@"\n' $(if $(filter arm64,$(ARCH)),aarch64,x86_64) \
	    "$(abspath $(or $(BIN),target/dist/files/bin))/holdfast" | install /dev/stdin target/emulated-holdfast
	HOLDFAST_OTHER_BIN=$(CURDIR)/target/emulated-holdfast \
	    cargo test --workspace --test process two_architectures -- --ignored

macos-check: deps ## check that the Rust code of the client and of holdfastctl compiles for macOS
	rustup target add aarch64-apple-darwin
	SDKROOT=/ CC_aarch64_apple_darwin=$(CURDIR)/.cargo/empty-cc \
	    cargo clippy --target aarch64-apple-darwin -p holdfast-ctl -- -D warnings

install-test: ## follow docs/start/install.md with the package of `dist`, on three containers; needs root
	jepsen-style-tests/compat/install.sh

helm-test: deps ## run the Helm chart on a Kubernetes cluster on this machine, through failures; needs root
	$(if $(BIN),,cargo build --profile $(PROFILE) $(programs))
	BIN=$(or $(BIN),$(bins)) jepsen-style-tests/compat/helm/run.sh $(STEPS)
