#!/usr/bin/env bash
# Deletes a prefix by mistake and brings it back. Then loses the whole cluster, and restores it from its archive.
# cluster.sh has the variables.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=docs/demos/cluster.sh
. docs/demos/cluster.sh

control() { "$ctl" --endpoints "$(urls_without none)" "$@"; }
show() { info "\$ holdfastctl $*"; control "$@" | indent; }

is_archived() { "$ctl" --endpoints "$1" backup status -w json | grep -q "\"restorable\":true,$2,"; } # <URL> <revision>

# Waits for each node, because they learn of a new base up to a second apart, and any may answer the next command.
wait_archived() {
    local revision i
    revision=$(control get any -w json | grep -o '"revision":[0-9]*')
    for i in 0 1 2; do wait_until "complete archive" is_archived "$(client_url "$i")" "$revision"; done
}

step "Three nodes archive to a directory"
start_cluster 0 "$folder"
for key in app/database app/flags app/limits billing/plan; do
    control put "$key" "settings of ${key#*/}" >/dev/null
done
wait_archived
show backup status
app=$(control get app/ --prefix)
sleep 1
good_time=$(date +%FT%T)

step "After $good_time, a script deletes the wrong prefix. Other clients go on writing"
show del app/ --prefix
show put billing/plan changed
billing=$(control get billing/ --prefix -w json | grep -o '"kvs".*')

step "What would come back?"
show restore --prefix app/ --to "$good_time" --dry-run

step "Bring it back"
show restore --prefix app/ --to "$good_time"
[ "$(control get app/ --prefix)" = "$app" ] || fail "app/ is not as it was"
[ "$(control get billing/ --prefix -w json | grep -o '"kvs".*')" = "$billing" ] || fail "billing/ was touched"
info "app/ is as it was, and billing/ is untouched"

step "A drill proves that the archive works"
wait_archived
show backup drill --report-dir "$folder"
everything=$(control get "" --prefix)

step "All three machines are lost, with their disks"
kill_and_wait "${pids[@]}"
rm -r "$folder"/n[123]
restore=(restore --from "$folder/archive" --to latest --data-dir "$folder")
restore+=(--members "n1=$(peer_url 0),n2=$(peer_url 1),n3=$(peer_url 2)")
info "\$ holdfast ${restore[*]}"
"$serve" "${restore[@]}" | indent
start_cluster 0 "$folder"
[ "$(control get "" --prefix)" = "$everything" ] || fail "the restored cluster has other keys"
info "The new cluster has every key"
