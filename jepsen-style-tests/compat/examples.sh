#!/usr/bin/env bash
# Runs the programs of docs/start/applications.md, and the one in TypeScript, against three members. Each checks its own
# result. A language that is not installed is skipped.
#
#   BIN=target/debug           directory with `holdfast` and `holdfastctl`, and with the Rust programs in examples/
#   COMPAT_DIR=target/compat   folder for packages; kept for the next run
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=.ci/skips.sh
. .ci/skips.sh

packages=${COMPAT_DIR:-target/compat}/examples
mkdir -p "$packages"
# shellcheck source=docs/demos/cluster.sh
source docs/demos/cluster.sh

run() { # <command>...
    timeout 120 "$@" "${client_urls[0]#http://}" 2>&1 | tee "$folder/output" | indent || fail "$*"
}

# Runs an example, which must report that its repeated put was executed once. The error for an invalid priority shows
# that the member gets the priority.
check() { # <command>...
    run "$@"
    grep -q 'executed 1 time' "$folder/output" || fail "the repeated put was not executed exactly once"
    PRIORITY=p9 timeout 120 "$@" "${client_urls[0]#http://}" >"$folder/output" 2>&1 || true
    grep -q 'need p0, p1 or p2' "$folder/output" || fail "the priority did not reach the member"
}

step "Starting three members"
start_cluster 0 "$folder"

tasks=(service_registration fenced_lock watch_prefix)

step "Rust"
if [ -x "$bin/examples/fenced_lock" ]; then
    for name in "${tasks[@]}" exactly_once_counter; do run "$bin/examples/$name"; done
else
    skip "Rust: $bin/examples is not built"
fi

step "Go, with clientv3"
if command -v go >/dev/null; then
    go build -C client/examples/go -o "$(realpath "$packages")/go/" ./...
    for name in "${tasks[@]}" idempotent_put; do run "$packages/go/$name"; done
else
    skip "Go: go is not installed"
fi

step "Python, with aetcd"
if command -v python3 >/dev/null; then
    python3 -m venv "$packages/venv"
    "$packages/venv/bin/pip" install --quiet --disable-pip-version-check -r client/examples/python/requirements.txt
    for name in "${tasks[@]}"; do run "$packages/venv/bin/python" "client/examples/python/$name.py"; done
    check "$packages/venv/bin/python" client/examples/python/idempotent_put.py
else
    skip "Python: python3 is not installed"
fi

step "TypeScript, with etcd3"
if command -v npm >/dev/null; then
    mkdir -p "$packages/typescript"
    cp client/examples/typescript/{package.json,*.ts} "$packages/typescript"
    (cd "$packages/typescript" && npm install --loglevel error --ignore-scripts --no-audit --no-fund >/dev/null)
    check npm --prefix "$packages/typescript" --silent start --
else
    skip "TypeScript: npm is not installed"
fi

report_skipped
