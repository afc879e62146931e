#!/usr/bin/env bash
# Runs the programs of docs/start/applications.md, and the one in TypeScript, against three members. All but those in
# Rust go through an agent. Each checks its own result. A language that is not installed is skipped.
#
#   BIN=target/debug           directory with `holdfast` and `holdfastctl`, and with the Rust programs in examples/
#   COMPAT_DIR=target/compat   folder for packages; kept for the next run
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=.ci/skips.sh
. .ci/skips.sh

# shellcheck source=jepsen-style-tests/compat/client-packages.sh
. jepsen-style-tests/compat/client-packages.sh
# shellcheck source=docs/demos/cluster.sh
source docs/demos/cluster.sh

run() { # <command>...
    timeout 120 "$@" "$endpoint" 2>&1 | tee "$folder/output" | indent || fail "$*"
}

# Runs an example, which must report that its repeated put was executed once. The error for an invalid priority shows
# that the member gets the priority.
check() { # <command>...
    run "$@"
    grep -q 'executed 1 time' "$folder/output" || fail "the repeated put was not executed exactly once"
    PRIORITY=p9 timeout 120 "$@" "$endpoint" >"$folder/output" 2>&1 || true
    grep -q 'need p0, p1 or p2' "$folder/output" || fail "the priority did not reach the member"
}

step "Starting three members"
start_cluster 0 "$folder"

tasks=(service_registration fenced_lock watch_prefix)

step "Rust"
endpoint=${client_urls[0]#http://}
if [ -x "$bin/examples/fenced_lock" ]; then
    for name in "${tasks[@]}" exactly_once_counter; do run "$bin/examples/$name"; done
else
    skip "Rust: $bin/examples is not built"
fi

step "Starting an agent"
start_agent
endpoint=${agent_url#http://}

step "Go, with clientv3"
if command -v go >/dev/null; then
    go build -C client/examples/go -o "$(realpath "$packages")/go/" ./...
    for name in "${tasks[@]}" idempotent_put; do run "$packages/go/$name"; done
    PATH=$(realpath "$bin"):$PATH go test -C client/examples/go -count 1 ./failover | indent || fail "the test in Go"
else
    skip "Go: go is not installed"
fi

step "Python, with aetcd"
if command -v python3 >/dev/null; then
    install_aetcd
    for name in "${tasks[@]}"; do run "$packages/venv/bin/python" "client/examples/python/$name.py"; done
    check "$packages/venv/bin/python" client/examples/python/idempotent_put.py
    "$packages/venv/bin/pip" install --quiet --disable-pip-version-check pytest
    PATH=$(realpath "$bin"):$PATH "$packages/venv/bin/python" -B -m pytest --quiet -p no:cacheprovider \
        client/examples/python/test_failover.py | indent || fail "the test in Python"
else
    skip "Python: python3 is not installed"
fi

step "TypeScript, with etcd3"
if command -v npm >/dev/null; then
    install_etcd3
    cp client/examples/typescript/*.ts "$packages/typescript"
    check npm --prefix "$packages/typescript" --silent start --
else
    skip "TypeScript: npm is not installed"
fi

report_skipped
