#!/usr/bin/env bash
# Builds the newest etcd, etcdctl and etcdutl into target/peers, or with the argument 3.5 or 3.6 that version's etcd
# into a folder there. Without Go it prints the reason and succeeds: the comparisons then use an etcd that is installed.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
declare -A releases=([3.5]=3.5.37 [3.6]=3.6.18)
release=${1:+${releases[$1]}}
peers=$(realpath -m "$here/../../target/peers/${release%.*}")
mkdir -p "$peers"

skip() {
    echo "SKIPPED: etcd ${release:+$release }was not built: $*"
    exit 0
}

command -v go >/dev/null || skip "Go is not installed (https://go.dev/dl)"
cd "$here/go/etcd"
programs=(etcd=server etcdctl=etcdctl etcdutl=etcdutl)
if [ -n "$release" ]; then
    programs=(etcd=server)
    # `go install` rejects these modules, because they have `replace` directives.
    cd "$peers"
    echo "module etcd" >go.mod
    timeout 10m go get go.etcd.io/etcd/server/v3@"v$release" 2>build.log || skip "$(tail -1 build.log)"
fi
for program in "${programs[@]}"; do
    go build -o "$peers/${program%=*}" "go.etcd.io/etcd/${program#*=}/v3" 2>"$peers/build.log" ||
        skip "$(tail -1 "$peers/build.log")"
done
"$peers/etcd" --version | sed -n 1p
