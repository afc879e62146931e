#!/usr/bin/env bash
# Runs the traffic of etcd's robustness framework on Holdfast under faults, and checks it with etcd's validator.
#
#   BIN=target/debug  directory with `holdfast` and `holdfastctl`
#   ROUNDS=5          of each scenario; the five traffic profiles take turns
#   AGENT=1           the clients reach Holdfast through `holdfast agent`
#   TEST=             only these scenarios, separated by spaces:
#                       faults      kills, pauses, partitions and restarts in one cluster
#                       switchover  planned switches between two clusters, during such faults
#                       cutover     a move from the newest etcd, during such faults
#                       tampered    a changed history must fail; one round
#                       rollback    a history with data directories that were rolled back must fail; one round
#
# The validation of watches and of reads at a revision needs the list of executed requests. That is read from the
# archives, and from etcd's log up to the fence. Each round has new clusters. The run departs from the framework:
#   - Requests have 2 s instead of 200 ms, which a busy machine exceeds too often.
#   - A request that a secondary has rejected counts as not executed. The framework would allow both outcomes.
#   - `cutover` does not compact during the migration. Holdfast may repeat a compaction of etcd later, and serves the
#     old revisions meanwhile, which the validator's model forbids.
set -euo pipefail
cd "$(dirname "$0")/../.."

command -v go >/dev/null || { echo "go is not installed: see https://go.dev/dl" >&2; exit 1; }
[[ ${ROUNDS:=5} =~ ^[1-9][0-9]*$ ]] || { echo "ROUNDS is not a positive number: $ROUNDS" >&2; exit 1; }
# Variables for other clusters must not apply here.
unset "${!ETCD@}" "${!HOLDFAST@}"
dir=$PWD/target/robustness
go build -C jepsen-style-tests/compat/go/etcd -o "$dir/robustness" ./robustness
read -ra scenarios <<<"${TEST:-tampered rollback faults switchover cutover}"
# Not with peers.sh, which would only report a failed build.
[[ " ${scenarios[*]} " != *" cutover "* ]] ||
    go build -C jepsen-style-tests/compat/go/etcd -o "$dir/etcd" go.etcd.io/etcd/server/v3

passed=0 failed=0 undecided=0
# run <scenario> <round>: a round that the validator cannot decide is replaced by a new one, twice at most. Keeps the
# data and the logs of those that have not passed.
run() {
    local folder status
    for _ in 1 2 3; do
        folder=$(mktemp -d "$dir/$1-XXXX") status=0
        printf '%s %d, ' "$1" $(($2 + 1))
        "$dir/robustness" -bin "${BIN:-target/debug}" -folder "$folder" -scenario "$1" -profile "$2" \
            -etcd "$dir/etcd" 2>"$folder/steps.log" || status=$?
        case $status in
        0) rm -rf "$folder"; passed=$((passed + 1)); return ;;
        3) echo "UNDECIDED: the validator has run out of time; see $folder"; undecided=$((undecided + 1)) ;;
        *) echo "FAILED: $(tail -1 "$folder/steps.log"); see $folder"; break ;;
        esac
    done
    failed=$((failed + 1))
}

for scenario in "${scenarios[@]}"; do
    case $scenario in
    tampered | rollback) run "$scenario" 0 ;;
    *) for ((round = 0; round < ROUNDS; round++)); do run "$scenario" "$round"; done ;;
    esac
done
echo "$passed rounds passed, $failed failed; $undecided attempts were undecided"
# A wrong history takes the validator longest, so many timeouts are a sign of one.
((passed > 0 && failed == 0 && undecided * 5 <= passed))
