#!/usr/bin/env bash
# Builds the newest etcd, etcdctl and etcdutl into target/peers. Without Go it prints the reason and succeeds: the
# comparisons then use an etcd that is installed.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$here/../../target/peers"
peers=$(realpath "$here/../../target/peers")

skip() {
    echo "SKIPPED: the newest etcd was not built: $*"
    exit 0
}

command -v go >/dev/null || skip "Go is not installed (https://go.dev/dl)"
cd "$here/go/etcd"
for program in etcd=server etcdctl=etcdctl etcdutl=etcdutl; do
    go build -o "$peers/${program%=*}" "go.etcd.io/etcd/${program#*=}/v3" 2>"$peers/build.log" ||
        skip "$(tail -1 "$peers/build.log")"
done
"$peers/etcd" --version | sed -n 1p
