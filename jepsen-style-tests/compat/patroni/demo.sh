#!/usr/bin/env bash
# Patroni manages a PostgreSQL primary and its replica with three Holdfast nodes: bootstrap, switchover, failure of the
# primary's host, then simultaneous failure of the primary's host and the Holdfast leader. Checks that no acknowledged
# row is lost and that two nodes never accept writes at once. Takes about three minutes; see README.md.
#
#   BIN=target/debug   folder with `holdfast` and `holdfastctl` (default: target/debug)
#   AGENT=1            each host uses its own `holdfast agent`; the primary must also outlast faults of Holdfast nodes
#   KEEP=1             keep the data folder and the logs
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
# shellcheck source=.ci/skips.sh
. .ci/skips.sh

readonly pg_names=(alpha beta)
# Only Patroni's lines, whose time has a comma. In the same file, the replica logs an error for each row of the writer.
readonly trouble=',[0-9]{3} (ERROR|.*[Dd]emot)'

[ "$(id -u)" = 0 ] ||
    skip_rest "PostgreSQL must not run as root, and this script starts it as the user postgres: run it as root"
id postgres >/dev/null 2>&1 || skip_rest "there is no user postgres: apt-get install postgresql"
pg_bin=$(find /usr/lib/postgresql -maxdepth 2 -name bin 2>/dev/null | sort -V | tail -1)
[ -n "$pg_bin" ] || skip_rest "PostgreSQL is not installed: apt-get install postgresql"

# A Python that the user postgres can execute.
python=""
for candidate in "$(command -v python3)" /usr/bin/python3; do
    if setpriv --reuid postgres --regid postgres --init-groups sh -c "'$candidate' -c 'import venv'" 2>/dev/null; then
        python=$candidate
        break
    fi
done
[ -n "$python" ] || skip_rest "there is no Python that the user postgres may run"

wait_max_s=90
# shellcheck source=docs/demos/cluster.sh
. docs/demos/cluster.sh
chmod 755 "$folder"
patroni_pids=("" "")
writer_pid=""

# The processes of one PostgreSQL host: Patroni, the postmaster, and its children.
host_pids() { # <number>
    local postmaster
    [ -z "${patroni_pids[$1]}" ] || echo "${patroni_pids[$1]}"
    postmaster=$(head -1 "$folder/${pg_names[$1]}/data/postmaster.pid" 2>/dev/null || true)
    # The file may be stale: the PID only counts if it is a server with data in this folder.
    if [ -n "$postmaster" ] && tr '\0' ' ' <"/proc/$postmaster/cmdline" 2>/dev/null | grep -qF "$folder/"; then
        echo "$postmaster"
        pgrep -P "$postmaster" || true
    fi
}

kill_host() { # <number>
    local pids
    mapfile -t pids < <(host_pids "$1")
    kill -9 "${pids[@]}" 2>/dev/null || true
    patroni_pids[$1]=""
}

end_others() {
    touch "$folder/stop"
    [ -z "$writer_pid" ] || kill -9 "$writer_pid" 2>/dev/null || true
    kill_host 0
    kill_host 1
    sleep 0.5
}

find_ports 4
rest_port() { echo "${ports[$1]}"; }
pg_port() { echo "${ports[$1 + 2]}"; }

configure() { # <number>
    local name=${pg_names[$1]}
    local hosts="${client_urls[0]#http://}, ${client_urls[1]#http://}, ${client_urls[2]#http://}"
    if [ "${AGENT:-}" = 1 ]; then
        start_agent
        hosts=${agent_url#http://}
    fi
    mkdir -p "$folder/$name"
    cat >"$folder/$name/patroni.yml" <<YAML
scope: demo
name: $name
restapi: { listen: "127.0.0.1:$(rest_port "$1")", connect_address: "127.0.0.1:$(rest_port "$1")" }
etcd3:
  hosts: [$hosts]
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    maximum_lag_on_failover: 1048576
    synchronous_mode: true
    postgresql: { use_pg_rewind: true, parameters: { wal_log_hints: "on", shared_buffers: 16MB, max_connections: 30 } }
  initdb: [{ encoding: UTF8 }, data-checksums]
postgresql:
  listen: "127.0.0.1:$(pg_port "$1")"
  connect_address: "127.0.0.1:$(pg_port "$1")"
  data_dir: $folder/$name/data
  bin_dir: $pg_bin
  pgpass: $folder/$name/pgpass
  pg_hba: ["local all all trust", "host all all 127.0.0.1/32 md5", "host replication all 127.0.0.1/32 md5"]
  parameters: { unix_socket_directories: "$folder/$name" }
  authentication:
    superuser: { username: postgres, password: postgres }
    replication: { username: replicator, password: replicator }
YAML
    chown -R postgres: "$folder/$name"
}

start_host() { # <number>
    local name=${pg_names[$1]}
    # exec: the PID is that of Patroni itself.
    (cd "$folder/$name" && exec env HOME="$folder/$name" setpriv --reuid postgres --regid postgres --init-groups \
        "$venv/bin/python" "$venv/bin/patroni" "$folder/$name/patroni.yml") >>"$folder/$name.log" 2>&1 &
    patroni_pids[$1]=$!
}

# Patroni's health checks: `primary` and `replica` return 200 if the node has that role.
is_primary() { "$venv/bin/python" "$here/query.py" "http://127.0.0.1:$(rest_port "$1")/primary"; }
is_replica() { "$venv/bin/python" "$here/query.py" "http://127.0.0.1:$(rest_port "$1")/replica?lag=1MB"; }
is_sync() { "$venv/bin/python" "$here/query.py" "http://127.0.0.1:$(rest_port "$1")/sync"; }
primary() { if is_primary 0; then echo 0; elif is_primary 1; then echo 1; fi; }
holdfast_leader() {
    local i
    for i in 0 1 2; do
        [ -z "${pids[$i]}" ] || [ "$("$venv/bin/python" "$here/query.py" \
            "$(client_url "$i")/v3/maintenance/status" leads)" != yes ] || { echo "$i"; return; }
    done
}

# For longer than the TTL of Patroni's leader key.
primary_outlasts() { # <signal> <number of a Holdfast node>
    local until=$((SECONDS + 25)) lines
    lines=$(cat "$folder"/{alpha,beta}.log | grep -cE "$trouble" || true)
    kill "-$1" "${pids[$2]}"
    while [ "$SECONDS" -lt "$until" ]; do
        is_primary 0 || fail "alpha has stopped being the primary"
        sleep 1
    done
    [ "$(cat "$folder"/{alpha,beta}.log | grep -cE "$trouble")" = "$lines" ] || fail "Patroni has logged an error"
    if [ "$1" = STOP ]; then kill -CONT "${pids[$2]}"; else restart_node "$2"; fi
    wait_until "readiness of ${names[$2]}" is_ready "$(client_url "$2")"
    info "SIG$1 to ${names[$2]}: alpha is still the primary, and Patroni has logged no error"
}

step "Patroni, from PyPI"
venv=${PATRONI_VENV:-$folder/venv}
if [ ! -x "$venv/bin/patroni" ]; then
    "$python" -m venv "$venv" >"$folder/venv.log" 2>&1 ||
        skip_rest "no virtual environment: apt-get install python3-venv"
    "$venv/bin/pip" install -q 'patroni[etcd3]' psycopg2-binary >>"$folder/venv.log" 2>&1 ||
        skip_rest "Patroni cannot be installed"
fi
info "$("$venv/bin/patroni" --version), $("$pg_bin/postgres" --version), $("$bin/holdfast" --version | grep -im1 holdfast || true)"

step "Three Holdfast nodes; then two PostgreSQL hosts"
start_cluster 0 "$folder/holdfast"
configure 0
configure 1
start_host 0
wait_until "primary" is_primary 0
start_host 1
wait_until "synchronous replica" is_sync 1
info "${pg_names[0]} is the primary, ${pg_names[1]} its synchronous replica"

step "A writer that writes to both, and notes what each takes"
PGPASSWORD=postgres "$pg_bin/psql" -qh 127.0.0.1 -p "$(pg_port 0)" -U postgres \
    -c 'CREATE TABLE writes (n bigint PRIMARY KEY, node text NOT NULL)'
"$venv/bin/python" "$here/writer.py" run "$folder/stop" "$folder/acknowledged" \
    "alpha=$(pg_port 0)" "beta=$(pg_port 1)" >"$folder/writer.log" 2>&1 &
writer_pid=$!
sleep 3

if [ "${AGENT:-}" = 1 ]; then
    step "The Holdfast leader is frozen, then a follower; then the leader is killed"
    primary_outlasts STOP "$(holdfast_leader)"
    primary_outlasts STOP $((($(holdfast_leader) + 1) % 3))
    primary_outlasts KILL "$(holdfast_leader)"
fi

step "Switchover"
"$venv/bin/patronictl" -c "$folder/alpha/patroni.yml" switchover demo --leader alpha --candidate beta --force >"$folder/switchover.log" 2>&1 ||
    fail "patronictl rejected the switchover: $(tail -3 "$folder/switchover.log")"
wait_until "primary on beta" is_primary 1
wait_until "synchronous replica on alpha" is_sync 0
info "beta is the primary"
sleep 3

step "The primary's host dies"
begun=$SECONDS
kill_host 1
wait_until "primary on alpha" is_primary 0
info "alpha is the primary after $((SECONDS - begun)) s"
start_host 1
wait_until "synchronous replica on beta" is_sync 1
info "beta is back as its replica"
sleep 3

step "The primary's host and the Holdfast leader die at once"
leader=$(holdfast_leader)
begun=$SECONDS
kill -9 "${pids[$leader]}"
kill_host 0
wait_until "primary on beta" is_primary 1
info "${names[leader]} led; beta is the primary after $((SECONDS - begun)) s"
restart_node "$leader"
start_host 0
wait_until "synchronous replica on alpha" is_sync 0
sleep 3

step "What was acknowledged"
touch "$folder/stop"
wait "$writer_pid"
writer_pid=""
"$venv/bin/python" "$here/writer.py" check "$folder/acknowledged" "$(pg_port 1)" | sed 's/^/   /' || fail "see above"
