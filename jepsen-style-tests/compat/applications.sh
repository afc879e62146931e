#!/usr/bin/env bash
# Runs applications with the usual etcd clients of Go, Python and Node.js through `holdfast agent`, while leaders and
# followers are frozen, killed, and cut off from their peers. No call may fail, no lease or lock may be lost, no event
# may be missing or repeated, and the history must be linearizable. Prints the slowest call.
#
#   BIN=target/debug           directory with `holdfast`
#   ROUNDS=50                  number of faults; every second group of six lasts longer than the TTL of the leases
#   AGENT=1                    0 connects the clients to the members, and shows how they fail there
#   COMPAT_DIR=target/compat   folder for packages; kept for the next run
set -euo pipefail
cd "$(dirname "$0")/../.."

for program in go python3 npm; do
    command -v "$program" >/dev/null || { echo "$program is not installed" >&2; exit 1; }
done
[[ ${ROUNDS:=50} =~ ^[1-9][0-9]*$ ]] || { echo "ROUNDS is not a positive number: $ROUNDS" >&2; exit 1; }
# Variables for other clusters must not apply here.
unset "${!ETCD@}" "${!HOLDFAST@}"
# shellcheck source=jepsen-style-tests/compat/client-packages.sh
. jepsen-style-tests/compat/client-packages.sh

readonly source=jepsen-style-tests/compat/go/etcd/applications dir=$PWD/target/applications
go build -C "$source" -o "$dir/applications" .
install_aetcd
install_etcd3
# Node.js finds packages only beside the script.
cp "$source"/application.{py,ts} "$packages/typescript"

folder=$(mktemp -d "$dir/run-XXXX")
AGENT=${AGENT:-1} "$dir/applications" -bin "${BIN:-target/debug}" -folder "$folder" -rounds "$ROUNDS" \
    -python "$packages/venv/bin/python" -scripts "$packages/typescript" ||
    { echo "FAILED: data and logs are in $folder"; exit 1; }
rm -rf "$folder"
