#!/usr/bin/env bash
# Measures the longest time without a successful request during game days and rolling upgrades, while four probes load
# the cluster. Fails if a request fails.
#
#   BIN=target/release   directory with `holdfast` and `holdfastctl`
#   ROUNDS=5             each has five game days, and an upgrade of three members
set -euo pipefail
cd "$(dirname "$0")/../.."

# shellcheck source=docs/demos/cluster.sh
source docs/demos/cluster.sh
start_cluster 0 "$folder" -- --archive-url=
find_ports 4
HOLDFASTCTL_ENDPOINTS=$(urls_without none)
export HOLDFASTCTL_ENDPOINTS
"$ctl" upgrade finish >/dev/null
for port in "${ports[@]}"; do
    "$ctl" probe --interval 1ms --listen "127.0.0.1:$port" 2>>"$folder/probes" &
    pids+=($!)
    disown
done

# The command leaves a file, and waits until this shell has restarted the member.
upgrade() {
    local file=$folder/restart tool i
    "$ctl" upgrade run --observe 1s --max-latency-rise 100 \
        --restart-command "touch $file-{member}; while [ -e $file-{member} ]; do sleep 0.05; done" &
    tool=$!
    while kill -0 "$tool" 2>/dev/null; do
        for i in 0 1 2; do
            [ -e "$file-${names[i]}" ] || continue
            kill "${pids[i]}"
            while kill -0 "${pids[i]}" 2>/dev/null; do sleep 0.02; done
            restart_node "$i"
            rm "$file-${names[i]}"
        done
        sleep 0.05
    done
    wait "$tool"
}

for _ in $(seq "${ROUNDS:-5}"); do
    for fault in member zone latency disk clock; do
        "$ctl" gameday "$fault" --duration 2s >>"$folder/gameday" 2>&1 || fail "$(tail -n 7 "$folder/gameday")"
    done
    upgrade >>"$folder/upgrade" 2>&1 || fail "$(tail -n 7 "$folder/upgrade")"
done

for kind in gameday upgrade; do
    grep -v '^before' "$folder/$kind" | grep -o 'longest gap .*' | sed 's/longest gap //; s/ms$//' | sort -n |
        awk -v kind="$kind" '{ ms[NR] = $1 } END { print kind ": " NR " phases; longest gap: median " ms[int((NR + 1) / 2)] " ms, worst " ms[NR] " ms" }'
done
for port in "${ports[@]}"; do curl --silent --noproxy '*' "http://127.0.0.1:$port/metrics"; done |
    awk '/^holdfast_probe_checks_total/ { n[$1 ~ /failed/] += $2 } END { print "probes: " n[0] " checks passed, " n[1] " failed" }'
if grep FAILED "$folder/probes"; then fail "a probe has failed"; fi
