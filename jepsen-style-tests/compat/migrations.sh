#!/usr/bin/env bash
# Moves from running etcd clusters to Holdfast under kills, and checks what etcd's Go client has seen.
#
#   BIN=target/debug  directory with `holdfast` and `holdfastctl`
#   ROUNDS=30         in all; the versions take turns
#   VERSIONS=         of etcd; default: 3.4 3.5 3.6 3.7. 3.4 is Debian 12's, and the others are built
#   TEST=             `measure` prints times and latencies with the newest etcd instead, without kills
#   MEGABYTES=1000    `measure`: size of the large stores
set -euo pipefail
cd "$(dirname "$0")/../.."

command -v go >/dev/null || { echo "go is not installed: see https://go.dev/dl" >&2; exit 1; }
# Variables for other clusters must not apply here.
unset "${!ETCD@}" "${!HOLDFAST@}"
PATH=$PWD/target/tools:$PATH
dir=$PWD/target/migrations
go build -C jepsen-style-tests/compat/go/etcd -o "$dir/migrations" ./migrations

declare -A programs=([3.4]=etcd [3.5]=target/peers/3.5/etcd [3.6]=target/peers/3.6/etcd [3.7]=target/peers/etcd)
read -ra versions <<<"${VERSIONS:-3.4 3.5 3.6 3.7}"
[ "${TEST:-}" != measure ] || versions=(3.7)
for version in "${versions[@]}"; do
    [ "$version" = 3.4 ] || jepsen-style-tests/compat/peers.sh "${version#3.7}"
    [[ $("${programs[$version]}" --version) == "etcd Version: $version."* ]] ||
        { echo "${programs[$version]} is not etcd $version: leave it out of VERSIONS" >&2; exit 1; }
done

failures=0
# run <version> <flag>...: keeps the data and the logs only after a failure.
run() {
    local folder
    folder=$(mktemp -d "$dir/etcd-$1-XXXX")
    if "$dir/migrations" -etcd "${programs[$1]}" -bin "${BIN:-target/debug}" -folder "$folder" "${@:2}" \
        2>"$folder/steps.log"; then
        rm -rf "$folder"
    else
        echo "FAILED: $(tail -1 "$folder/steps.log"); see $folder"
        failures=$((failures + 1))
    fi
}

if [ "${TEST:-}" = measure ]; then
    run 3.7 -megabytes 1
    run 3.7 -megabytes "${MEGABYTES:-1000}" -value-bytes 1024
    run 3.7 -megabytes "${MEGABYTES:-1000}" -value-bytes 10240
else
    for ((round = 0; round < ${ROUNDS:-30}; round++)); do
        version=${versions[round % ${#versions[@]}]}
        printf 'round %d, etcd %s: ' $((round + 1)) "$version"
        run "$version"
    done
fi
[ "$failures" = 0 ] || { echo "$failures FAILED"; exit 1; }
