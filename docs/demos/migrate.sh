#!/usr/bin/env bash
# Moves a running etcd to three nodes, while etcdctl writes, watches and holds a lock. Then checks that nothing is lost.
# cluster.sh has the variables.
set -euo pipefail
cd "$(dirname "$0")/../.."
PATH=$PATH:$PWD/target/tools
for program in etcd etcdctl; do
    command -v "$program" >/dev/null || { echo "$program is missing: install it, or run 'make demo-migrate'." >&2; exit 1; }
done
# shellcheck source=docs/demos/cluster.sh
. docs/demos/cluster.sh

find_ports 2
etcd=http://127.0.0.1:${ports[0]}
etcd_peer=http://127.0.0.1:${ports[1]}
# Indexes in `pids`.
readonly server=3 writer=4 watcher=5 holder=6

spawn() { # <index in pids> <command>...
    "${@:2}" &
    pids[$1]=$!
    disown
}

end() { # <index in pids>
    kill_and_wait "${pids[$1]}"
    pids[$1]=""
}

show() { info "\$ holdfastctl $*"; "$ctl" --endpoints "$holdfast" "$@" 2>&1 | indent; }
numbers() { grep -o "\"$1\":[0-9]*" "$2" | cut -d: -f2; } # <field> <file of JSON>
acknowledged() { numbers revision "$folder/acknowledged"; }
watched() { numbers mod_revision "$folder/watched"; }
has_writes() { [ "$(acknowledged | wc -l)" -ge "$1" ]; }
has_watched_all() { [ "$(watched)" = "$(acknowledged)" ]; }

# Reads its endpoints before each write, and stops when there are none.
write() {
    local number=0 endpoints
    while endpoints=$(cat "$folder/endpoints") && [ -n "$endpoints" ]; do
        number=$((number + 1))
        etcdctl --endpoints "$endpoints" put "app/$number" "value-$number" -w json >>"$folder/acknowledged" ||
            echo "app/$number" >>"$folder/failed"
        sleep 0.05
    done
    touch "$folder/stopped"
}

send_writes_to() { echo "$1" >"$folder/next" && mv "$folder/next" "$folder/endpoints"; }

start_watcher() { # <endpoints> <first revision>
    spawn $watcher etcdctl --endpoints "$1" watch --prefix app/ --rev "$2" -w json >>"$folder/watched"
}

wait_more_writes() {
    wait_until "more writes" has_writes $(($(acknowledged | wc -l) + 20))
    info "The writer has $(acknowledged | wc -l) acknowledged writes."
}

step "1. $(etcd --version | sed -n 1p | tr -d :) runs, with a writer, a watcher and the holder of a lock"
spawn $server etcd --data-dir "$folder/etcd" --listen-client-urls "$etcd" --advertise-client-urls "$etcd" \
    --listen-peer-urls "$etcd_peer" --initial-advertise-peer-urls "$etcd_peer" --initial-cluster "default=$etcd_peer" \
    >"$folder/etcd.log" 2>&1
wait_until "answer from etcd" etcdctl --endpoints "$etcd" endpoint health
spawn $holder etcdctl --endpoints "$etcd" lock --ttl 30 jobs >"$folder/lock"
wait_until lock test -s "$folder/lock"
lock_key=$(head -n 1 "$folder/lock")
lease=${lock_key#jobs/}
info "The lock's key is $lock_key."
start_watcher "$etcd" 1
send_writes_to "$etcd"
touch "$folder/acknowledged"
spawn $writer write
wait_more_writes

step "2. Three empty nodes copy etcd, and then follow it"
start_cluster 0 "$folder"
holdfast=$(urls_without none)
show migrate check --from "$etcd"
show migrate start --from "$etcd"

step "3. The clients move to Holdfast's endpoints, one by one; etcd still decides"
send_writes_to "$holdfast"
info "The writer has moved."
end $watcher
start_watcher "$holdfast" $(($(watched | tail -n 1) + 1))
info "The watcher has moved, and continues at its next revision."
end $holder
spawn $holder etcdctl --endpoints "$holdfast" lease keep-alive "$lease" >/dev/null
info "The holder has moved, and renews the same lease."
wait_more_writes
show migrate status

step "4. The cut-over, while all three go on"
show migrate cutover --yes
wait_more_writes
info "\$ etcdctl --endpoints $etcd put app/late value"
if etcdctl --endpoints "$etcd" put app/late value 2>&1 | tail -n 1 | indent; then fail "etcd has accepted a write"; fi

step "5. etcd is no longer needed"
show migrate finish
end $server
wait_more_writes

step "6. Is anything lost?"
send_writes_to ""
wait_until "end of the writer" test -e "$folder/stopped"
pids[writer]=""
[ ! -e "$folder/failed" ] || fail "writes have failed: $(xargs <"$folder/failed")"
writes=$(acknowledged | wc -l)
etcdctl --endpoints "$holdfast" get --prefix app/ -w json >"$folder/stored"
[ "$(numbers mod_revision "$folder/stored" | sort -n)" = "$(acknowledged)" ] || fail "a write is lost"
info "No write has failed, and all $writes are stored with the revisions that were acknowledged."
wait_until "event for each write" has_watched_all
info "The watcher has received each of them once, in order."
[ "$(etcdctl --endpoints "$holdfast" get --prefix jobs/ --keys-only)" = "$lock_key" ] || fail "the lock is lost"
info "The lock still has its holder, $lock_key."
