# shellcheck shell=bash
# Nodes on this machine, for the demos: three, unless `names` is set. They end with the script that sources this file.
#
#   BIN=target/debug   directory with `holdfast` and `holdfastctl` (default: target/debug)
#   KEEP=1             keep the data directory and the logs

# Variables for other clusters must not apply here (README.md sets ETCDCTL_ENDPOINTS).
unset "${!ETCD@}" "${!HOLDFAST@}"

bin=${BIN:-target/debug}
readonly serve="$bin/holdfast" ctl="$bin/holdfastctl"
[ -v names ] || names=(n1 n2 n3)
readonly names zones=(a b c)
# Timeout for each step, in seconds.
readonly wait_max_s=60

for program in "$serve" "$ctl"; do
    [ -x "$program" ] || { echo "$program is missing: run 'make demo', or set BIN to its directory." >&2; exit 1; }
done

folder=$(mktemp -d "${TMPDIR:-/tmp}/holdfast-demo.XXXXXX")
pids=("" "" "")
# More flags for all nodes.
serve_flags=()

# Ends only processes started by this script, by PID.
clean_up() {
    local status=$? pid
    for pid in "${pids[@]}"; do
        [ -z "$pid" ] || kill -9 "$pid" 2>/dev/null || true
    done
    for pid in "${pids[@]}"; do
        while [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; do sleep 0.02; done
    done
    if [ -n "${KEEP:-}" ] || [ "$status" != 0 ]; then
        echo "Data and logs are in $folder"
    else
        rm -rf "$folder"
    fi
    exit "$status"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

step() { printf '\n== %s\n' "$*"; }
info() { printf '   %s\n' "$*"; }
indent() { sed 's/^/   | /'; }

fail() {
    printf '\nFAILED: %s\n' "$*" >&2
    local name
    for name in "${names[@]}"; do
        [ -s "$folder/$name.log" ] && { echo "--- the end of $name's log" >&2; tail -n 5 "$folder/$name.log" >&2; }
    done
    exit 1
}

wait_until() { # <what> <command>...
    local until=$((SECONDS + wait_max_s))
    until "${@:2}" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$until" ] || fail "no $1 after $wait_max_s s"
        sleep 0.2
    done
}

now_ms() { local now=$EPOCHREALTIME; echo $((${now/[.,]/} / 1000)); }

# Whether a process listens on this loopback port.
port_taken() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

ports=()
find_ports() { # <how many>
    local port=$((20000 + RANDOM % 10000))
    while [ "${#ports[@]}" -lt "$1" ]; do
        port=$((port + 1))
        port_taken "$port" || ports+=("$port")
    done
}

client_url() { echo "http://127.0.0.1:${ports[$1]}"; }
peer_url() { echo "http://127.0.0.1:${ports[$1 + ${#names[@]}]}"; }

# The client URLs of all nodes except one.
urls_without() { # <number, or "none">
    local i urls=()
    for i in 0 1 2; do
        [ "$i" = "$1" ] || urls+=("$(client_url "$i")")
    done
    local IFS=,
    echo "${urls[*]}"
}

start_node() { # <number>
    spawn_node "$1" --initial-cluster "n1=$(peer_url 0),n2=$(peer_url 1),n3=$(peer_url 2)" \
        --initial-cluster-token demo --initial-cluster-state new "${serve_flags[@]}"
}

spawn_node() { # <number> <flags>...
    local i=$1
    "$serve" serve --name "${names[i]}" --zone "${zones[i % 3]}" --data-dir "$folder/${names[i]}" \
        --listen-client-urls "$(client_url "$i")" --advertise-client-urls "$(client_url "$i")" \
        --listen-peer-urls "$(peer_url "$i")" --initial-advertise-peer-urls "$(peer_url "$i")" "${@:2}" \
        >>"$folder/${names[i]}.log" 2>&1 &
    pids[i]=$!
    # Removes the process from the shell's job list, so that its end is not reported in the output.
    disown
}

# The status code of /readyz: 200 if the node can serve linearizable reads.
readiness() { http_status "$1" /readyz; }

http_status() { # <number> <path>
    local status=""
    {
        exec 3<>"/dev/tcp/127.0.0.1/${ports[$1]}" || return 0
        printf 'GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n' "$2" >&3
        read -r -t 5 _ status _ <&3 || true
        exec 3>&-
    } 2>/dev/null
    echo "$status"
}

wait_ready() { # <number>
    local i=$1 until=$((SECONDS + wait_max_s))
    until [ "$(readiness "$i")" = 200 ]; do
        kill -0 "${pids[i]}" 2>/dev/null || fail "${names[i]} ended while starting"
        [ "$SECONDS" -lt "$until" ] || fail "${names[i]} is not ready after $wait_max_s s"
        sleep 0.1
    done
}
