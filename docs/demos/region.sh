#!/usr/bin/env bash
# Runs a primary and a secondary, and switches there and back. Then loses the primary's region, promotes the secondary
# by force, and lists the writes that this has lost. cluster.sh has the variables.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=docs/demos/cluster.sh
. docs/demos/cluster.sh

declare -rA first=([east]=0 [west]=3)
urls() { local IFS=,; echo "${client_urls[*]:first[$1]:3}"; } # <region>
control() { "$ctl" --endpoints "$(urls "$1")" "${@:2}"; }     # <region> <words>...
show() { info "$1\$ holdfastctl ${*:2}"; control "$@" 2>&1 | indent; }

start_region() { start_cluster "${first[$1]}" "$folder/$1" --wait-for-init -- --initial-cluster-token "$1"; }

prints() { [[ $(control "${@:2}") = *"$1"* ]]; } # <text> <region> <words>...
has_value() { prints "$3" "$1" get "$2" --consistency s; } # <region> <key> <value>

show_probes() {
    local east_status west_status
    east_status=$(http_status "$(client_url 0)" /primary)
    west_status=$(http_status "$(client_url 3)" /primary)
    info "GET /primary, for a load balancer: east $east_status, west $west_status"
}

step "Three nodes in the east archive to a directory"
start_region east
show east init --timeout "${wait_max_s}s"
show east put app/plan first
wait_until "base in the archive" prints '"restorable":true' east backup status -w json

step "Three nodes in the west follow that archive"
start_region west
show west init --follow "$folder/east/archive" --timeout "${wait_max_s}s"
show east put app/plan second
wait_until "write in the west" has_value west app/plan second
show west get app/plan --consistency s
show west replication status
show_probes

step "A secondary rejects writes"
if show west put app/plan wrong; then fail "the secondary has accepted a write"; fi

step "Switch to the west: nothing is lost, and the east follows without a copy"
show east replication switchover --to "$(urls west)"
show west put app/plan third
wait_until "write in the east" has_value east app/plan third
show_probes

step "Switch back"
show west replication switchover --to "$(urls east)"

step "The east cannot reach its archive, acknowledges one more write, and is lost"
mv "$folder/east/archive" "$folder/away"
# An upload that is under way would create the directory again.
touch "$folder/east/archive"
show east put app/order unlucky
kill_and_wait "${pids[@]:0:3}"
rm "$folder/east/archive"
mv "$folder/away" "$folder/east/archive"

step "Promote the west by force"
show west replication promote --force --yes
has_value west app/plan third || fail "the west lacks app/plan"
show west put app/plan fourth

step "The east comes back, finds that it was superseded, and rejects writes"
start_region east
wait_until "superseded cluster" prints '"superseded"' east replication status -w json
if show east put app/plan wrong; then fail "the old primary has accepted a write"; fi
show_probes

step "Which writes were lost?"
wait_until "lost write" prints app/order west replication lost-writes
show west replication lost-writes
