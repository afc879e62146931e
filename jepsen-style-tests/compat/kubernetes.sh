#!/usr/bin/env bash
# Runs Kubernetes on Holdfast. Without arguments: all parts.
#
#   storage     the tests of Kubernetes' storage layer (k8s.io/apiserver: etcd3 store, watch cache) on Holdfast and, for
#               comparison, on etcd; a new cluster of three members for each test
#   objects     two API servers write custom resources to three members, which are killed and restarted
#   freeze      an API server behind `holdfast agent` must stall for less than 1 s, whichever member is frozen
#   pods        a whole control plane runs a deployment on simulated nodes, while members are killed and restarted
#   migration   a control plane with three API servers moves from etcd while pods are created, then its pods move to a
#               second cluster, and it goes back to etcd
#   split       what --etcd-servers-overrides stores in a second cluster
#
#   HOLDFAST_BIN=target/debug/holdfast   the server; holdfastctl is beside it
#   AGENT=1                              Kubernetes reaches Holdfast through the agent, except in `split`; AGENT=0 shows
#                                        how `freeze` fails without it
#   PEERS_DIR=target/peers               folder with etcd and etcdutl, built by `make peers`
#   COMPAT_DIR=target/compat             folder for programs and logs; kept for the next run
#   KUBERNETES_DIR=                      folder with the programs of Kubernetes, like the `bin` of conda-forge's
#                                        kubernetes-server and kubernetes-client; default: build those of go/k8s/go.mod
#   APISERVER=v0.38.0                    `storage`: version of k8s.io/apiserver, instead of that in go/k8s/go.mod
#   TESTS=TestWatch                      `storage`: only tests whose name matches this
#   OBJECTS=50000                        `objects`, `migration`: number of custom resources
#   PODS=900                             `pods`: size of the deployment
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
# shellcheck source=.ci/skips.sh
. "$root/.ci/skips.sh"
holdfast=$(realpath -m "${HOLDFAST_BIN:-$root/target/debug/holdfast}")
peers=$(realpath -m "${PEERS_DIR:-$root/target/peers}")
kubernetes=${KUBERNETES_DIR:+$(realpath "$KUBERNETES_DIR")}
mkdir -p "${COMPAT_DIR:-$root/target/compat}/kubernetes/bin"
dir=$(realpath "${COMPAT_DIR:-$root/target/compat}/kubernetes")
# Variables for other clusters must not apply here.
unset "${!ETCD@}" "${!HOLDFAST@}" KUBECONFIG
parts=("$@")
[ "${#parts[@]}" -gt 0 ] || parts=(storage objects freeze pods migration split)

command -v go >/dev/null || skip_rest "all parts: Go is not installed, but is needed to build Kubernetes"
[ -x "$holdfast" ] || { echo "no server: $holdfast; cargo build --workspace --bins, or set HOLDFAST_BIN"; exit 1; }
# Called etcd, Holdfast accepts etcd's flags.
ln -sf "$holdfast" "$dir/bin/holdfast"
ln -sf "$holdfast" "$dir/bin/etcd"
ln -sf "$(dirname "$holdfast")/holdfastctl" "$dir/bin/holdfastctl"
ln -sf "$peers/etcd" "$dir/bin/etcd-original"
ln -sf "$peers/etcdutl" "$dir/bin/etcdutl"
cd "$here/go/k8s"

# ---- the storage layer ----

readonly packages=(storage/etcd3 storage/cacher storage/storagebackend/factory registry/generic/registry reconcilers)

# Copies k8s.io/apiserver to $source, replaces its package testserver by ours, and adds the package harness.
copy_apiserver() {
    version=${APISERVER:-$(go list -m -f '{{.Version}}' k8s.io/apiserver)}
    source=$dir/apiserver-$version
    if [ ! -d "$source" ]; then
        # Outside of our module, whose `replace` lines would decide the version.
        go -C / mod download "k8s.io/apiserver@$version"
        rm -rf "$source.new"
        cp -r --no-preserve=mode "$(go env GOMODCACHE)/k8s.io/apiserver@$version" "$source.new"
        mv "$source.new" "$source"
    fi
    rm -f "$source/pkg/storage/etcd3/testserver/"*
    sed 's#holdfast/compat/k8s/harness#k8s.io/apiserver/harness#' testserver/test_server.go \
        >"$source/pkg/storage/etcd3/testserver/test_server.go"
    rm -rf "$source/harness"
    cp -rL harness "$source/harness"
}

build_storage_tests() {
    local package
    copy_apiserver
    mkdir -p "$dir/tests"
    for package in "${packages[@]}"; do
        echo "building the tests of k8s.io/apiserver/pkg/$package $version ..."
        go -C "$source" test -vet=off -ldflags=-w -c -o "$dir/tests/$(basename "$package").test" "./pkg/$package"
    done
}

# run_tests <server> <package> <pattern> <log>
run_tests() {
    (cd "$source/pkg/$2" && TEST_ETCD=$1 TMPDIR=$memory "$dir/tests/$(basename "$2").test" \
        -test.v -test.timeout 40m -test.run "$3" >"$4" 2>&1) || true
}

has_ended() { grep -qE '^(PASS|FAIL)$' "$1"; }

# The names of the failed tests and subtests in a log. An unfinished run counts as one.
failed_in() {
    {
        sed -nE 's/^ *--- FAIL: ([^ ]+) .*/\1/p' "$1"
        has_ended "$1" || echo "$1-did-not-end"
    } | sort -u
}

# storage_tests <server> <package> <log>: runs the tests and repeats failed ones, because the machine may be busy.
# Writes the names of those that fail in the second run to <log>.failed.
storage_tests() {
    local log=$3 pattern=${TESTS:-.} passed
    : >"$log.again"
    run_tests "$1" "$2" "$pattern" "$log"
    failed_in "$log" >"$log.failed"
    if [ -s "$log.failed" ]; then
        # After a panic or a timeout some tests have not run, so all are repeated.
        if has_ended "$log"; then pattern="^($(grep -v / "$log.failed" | paste -sd'|'))\$"; fi
        run_tests "$1" "$2" "$pattern" "$log.again"
        failed_in "$log.again" >"$log.failed"
    fi
    passed=$(sed -nE 's/^--- PASS: ([^ ]+) .*/\1/p' "$log" "$log.again" | sort -u | wc -l)
    [[ $log != *-holdfast.log ]] || passed_on_holdfast=$((passed_on_holdfast + passed))
    echo "  $(basename "$log" .log): $passed passed, $(wc -l <"$log.failed") tests or subtests failed when repeated"
    failed_in "$log" | sed 's/^/    repeated: /'
    sed 's/^/    failed: /' "$log.failed"
}

storage() {
    build_storage_tests
    local package name worse=0 passed_on_holdfast=0
    # In memory, because each test starts a cluster.
    memory=$(mktemp -d -p "$(test -w /dev/shm && echo /dev/shm || echo "${TMPDIR:-/tmp}")")
    trap 'rm -rf "$memory"' EXIT
    [ -x "$peers/etcd" ] || skip "comparison with etcd: $peers/etcd not found; make peers"
    for package in "${packages[@]}"; do
        name=$dir/$(basename "$package")
        echo "k8s.io/apiserver/pkg/$package"
        [ ! -x "$peers/etcd" ] || storage_tests "$peers/etcd" "$package" "$name-etcd.log"
        storage_tests "$dir/bin/etcd" "$package" "$name-holdfast.log"
        # A failure on etcd too is no excuse: both fail if our test server cannot start a cluster.
        [ ! -s "$name-holdfast.log.failed" ] || worse=1
    done
    [ "$passed_on_holdfast" != 0 ] || { echo "FAILED: no test passed; TESTS=${TESTS:-}, logs are in $dir"; return 1; }
    [ "$worse" = 0 ] || { echo "FAILED: Kubernetes' storage tests; logs are in $dir"; return 1; }
    echo "PASSED: Kubernetes' storage tests"
}

# ---- a control plane ----

build_control_plane() {
    local release programs=(kubectl kube-apiserver kube-controller-manager kube-scheduler)
    go build -o "$dir/bin/" ./controlplane
    if [ -n "$kubernetes" ]; then
        ln -sf "${programs[@]/#/$kubernetes/}" "$dir/bin/"
        "$dir/bin/kube-apiserver" --version
        return
    fi
    find "$dir/bin" -name 'kube*' -type l -delete
    release=$(go list -m -f '{{.Version}}' k8s.io/kubernetes)
    echo "building Kubernetes $release ..."
    go build -ldflags "-w -X k8s.io/component-base/version.gitVersion=$release" -o "$dir/bin/" \
        "${programs[@]/#/k8s.io/kubernetes/cmd/}"
}

control_plane() {
    build_control_plane
    "$dir/bin/controlplane" -binaries "$dir/bin" -test "$@"
}

objects() { control_plane objects -count "${OBJECTS:-50000}"; }

freeze() { AGENT=${AGENT:-1} control_plane freeze; }

pods() { control_plane pods -count "${PODS:-900}"; }

migration() {
    [ -x "$peers/etcdutl" ] || { skip "migration: $peers/etcdutl not found; make peers"; return 0; }
    control_plane migration -count "${OBJECTS:-50000}"
}

split() {
    build_control_plane
    PATH=$dir/bin:$PATH "$here/split.sh"
}

for part in "${parts[@]}"; do
    case $part in
        storage | objects | freeze | pods | migration | split) "$part" ;;
        *) echo "unknown part: $part"; exit 1 ;;
    esac
done
report_skipped
