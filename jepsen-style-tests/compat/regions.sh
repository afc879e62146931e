#!/usr/bin/env bash
# Switches between two clusters that archive to SeaweedFS, while etcd's Go client writes through HAProxy.
#
#   BIN=target/debug  directory with `holdfast` and `holdfastctl`
#   ROUNDS=50         planned switches with kills. There are also 1/5 as many without, and 2/5 as many forced ones
#   TEST=             `planned` or `forced` runs only those
#   WEED=weed         the program of SeaweedFS
set -euo pipefail
cd "$(dirname "$0")/../.."

PATH=$PATH:/usr/sbin
need() { command -v "$1" >/dev/null || { echo "$1 is not installed: $2" >&2; exit 1; }; }
need go "see https://go.dev/dl"
need haproxy "Debian has the package haproxy"
need "${WEED:-weed}" "conda-forge has the package seaweedfs"

bin=$(realpath "${BIN:-target/debug}")
export HOLDFAST_BIN=$bin/holdfast HOLDFASTCTL_BIN=$bin/holdfastctl HOLDFAST_SWITCH_ROUNDS=${ROUNDS:-50}
export HOLDFAST_GO_CLIENT_BIN=$PWD/target/peers/regions
go build -C jepsen-style-tests/compat/go/etcd -o "$HOLDFAST_GO_CLIENT_BIN" ./regions

# shellcheck source=jepsen-style-tests/compat/seaweedfs.sh
. jepsen-style-tests/compat/seaweedfs.sh
cargo test --workspace --test process -- --nocapture --test-threads=1 --ignored "regions::rounds::${TEST:-}"
