#!/usr/bin/env bash
# Starts three nodes in three zones on this machine, kills the leader, freezes the next, and checks that no write is
# lost. cluster.sh has the variables.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=docs/demos/cluster.sh
. docs/demos/cluster.sh

readonly keys_before=30 keys_after=30 keys_frozen=10
readonly keys=$((keys_before + keys_after + keys_frozen))
# The number of a node that does not answer.
frozen=none

# The fifth field of `endpoint status` shows whether the node leads, as in etcdctl.
leader() {
    local i line
    for i in 0 1 2; do
        [ "$i" != "$frozen" ] || continue
        line=$("$ctl" --endpoints "$(client_url "$i")" endpoint status 2>/dev/null) || continue
        [ "$(cut -d, -f5 <<<"$line" | tr -d ' ')" = true ] && { echo "$i"; return; }
    done
    echo none
}

wait_leader() {
    local found until=$((SECONDS + wait_max_s))
    while found=$(leader); [ "$found" = none ]; do
        [ "$SECONDS" -lt "$until" ] || fail "no node leads after $wait_max_s s"
        sleep 0.1
    done
    echo "$found"
}

put_all() { # <first> <last> <endpoints>
    local n
    for n in $(seq "$1" "$2"); do
        "$ctl" --endpoints "$3" put "demo/$n" "value-$n" >/dev/null || fail "demo/$n could not be written"
    done
}

# Reads every key written so far and compares its value.
check_all() { # <last> <endpoints>
    local n value
    for n in $(seq 1 "$1"); do
        value=$("$ctl" --endpoints "$2" get "demo/$n" --print-value-only) || fail "demo/$n could not be read"
        [ "$value" = "value-$n" ] || fail "demo/$n is '$value' and should be 'value-$n': a write was lost"
    done
}

# Ignores the exit code, which reports how safe the cluster is.
topology() {
    { "$ctl" --endpoints "$everyone" topology || true; } | indent
}

hashes() {
    local i
    for i in 0 1 2; do
        "$ctl" --endpoints "$(client_url "$i")" endpoint hashkv 2>/dev/null || echo "$(client_url "$i"), no answer"
    done
}

wait_equal_hashes() {
    local found different until=$((SECONDS + wait_max_s))
    while true; do
        found=$(hashes)
        different=$(cut -d, -f2- <<<"$found" | sort -u | wc -l)
        [ "$different" = 1 ] && [[ $found != *"no answer"* ]] && break
        [ "$SECONDS" -lt "$until" ] || { indent <<<"$found"; fail "the replicas differ after $wait_max_s s"; }
        sleep 0.2
    done
    indent <<<"$found"
}

# --- scenario ----------------------------------------------------------------------------------------------------

step "1. Starting three nodes, each in its own availability zone"
start_cluster 0 "$folder"
everyone=$(urls_without none)
for i in 0 1 2; do
    info "${names[i]} in ${zones[i]}: clients at $(client_url "$i"), peers at $(peer_url "$i"), pid ${pids[i]}"
done
lead=$(wait_leader)
info "All three are ready; ${names[lead]} leads."

step "2. Zones: does the cluster tolerate the loss of any zone?"
topology

step "3. $keys_before writes, each on a quorum's disks before it is acknowledged"
put_all 1 "$keys_before" "$everyone"
info "Written: demo/1 to demo/$keys_before."
if command -v etcdctl >/dev/null 2>&1; then
    info "The same store through etcd's own client:"
    ETCDCTL_API=3 etcdctl --endpoints "$(client_url 0)" put demo/etcdctl hello | indent
    ETCDCTL_API=3 etcdctl --endpoints "$(client_url 1)" get demo/etcdctl | indent
fi

step "4. Killing the leader: kill -9 ${pids[lead]} (${names[lead]}, ${zones[lead]})"
survivors=$(urls_without "$lead")
died_ms=$(now_ms)
kill -9 "${pids[lead]}"
attempts=0
until attempts=$((attempts + 1)); "$ctl" --endpoints "$survivors" --command-timeout 500ms put demo/after-the-kill yes \
    >/dev/null 2>&1; do
    [ $(($(now_ms) - died_ms)) -lt $((wait_max_s * 1000)) ] || fail "no write succeeded within $wait_max_s s"
    sleep 0.02
done
outage_ms=$(($(now_ms) - died_ms))
pids[lead]=""
info "The first write after the kill was acknowledged $outage_ms ms later (attempt $attempts)."
new_lead=$(wait_leader)
info "${names[new_lead]} in ${zones[new_lead]} leads now, without manual action."

step "5. More writes on two nodes of three"
put_all $((keys_before + 1)) $((keys_before + keys_after)) "$survivors"
info "Written: demo/$((keys_before + 1)) to demo/$((keys_before + keys_after))."

step "6. Reading all keys"
check_all $((keys_before + keys_after)) "$survivors"
info "All $((keys_before + keys_after)) acknowledged writes have the right value."

step "7. ${names[lead]} restarts with its old data"
restart_node "$lead"
wait_until "readiness of ${names[lead]}" is_ready "$(client_url "$lead")"
info "It is ready again (pid ${pids[lead]}) and fetches the missing writes."

start_agent
frozen=$(wait_leader)
step "8. Freezing the leader, whose connections stay open: kill -STOP ${pids[frozen]} (${names[frozen]})"
info "These writes go through an agent at $agent_url, as those of any etcd client can."
frozen_ms=$(now_ms)
kill -STOP "${pids[frozen]}"
put_all $((keys - keys_frozen + 1)) $((keys - keys_frozen + 1)) "$agent_url"
stall_ms=$(($(now_ms) - frozen_ms))
info "The first write after the freeze was acknowledged $stall_ms ms later."
put_all $((keys - keys_frozen + 2)) "$keys" "$agent_url"
info "Written: demo/$((keys - keys_frozen + 1)) to demo/$keys. ${names[$(wait_leader)]} leads now."
kill -CONT "${pids[frozen]}"
wait_until "readiness of ${names[frozen]}" is_ready "$(client_url "$frozen")"
info "${names[frozen]} runs again, and has rejoined."

step "9. Comparing the three replicas: hash of all keys, values and revisions"
wait_equal_hashes
check_all "$keys" "$(client_url "$lead")"
info "All are equal, and the restarted node has every key."
topology

step "Done: writes resumed $outage_ms ms after the kill and $stall_ms ms after the freeze. No acknowledged write was lost."
