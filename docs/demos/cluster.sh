# shellcheck shell=bash
# Clusters of three nodes for the demos, started by `holdfast dev`. They end with the script that sources this file.
#
#   BIN=target/debug   directory with `holdfast` and `holdfastctl` (default: target/debug)
#   KEEP=1             keep the data directory and the logs

# Variables for other clusters must not apply here (README.md sets ETCDCTL_ENDPOINTS).
unset "${!ETCD@}" "${!HOLDFAST@}"

bin=${BIN:-target/debug}
readonly serve="$bin/holdfast" ctl="$bin/holdfastctl"
# shellcheck disable=SC2034 # for the scripts that source this file
readonly names=(n1 n2 n3) zones=(zone-a zone-b zone-c)
# Timeout for each step, in seconds.
readonly wait_max_s=${wait_max_s:-60}

for program in "$serve" "$ctl"; do
    [ -x "$program" ] || { echo "$program is missing: run 'make demo', or set BIN to its directory." >&2; exit 1; }
done

folder=$(mktemp -d "${TMPDIR:-/tmp}/holdfast-demo.XXXXXX")
# By the number of the node. `start_cluster` fills them.
pids=() client_urls=() peer_urls=() commands=()
launchers=() agent_pids=()

# A script may replace this, to end processes that are not in `pids`.
end_others() { :; }

# Ends only processes started by this script, by PID.
clean_up() {
    local status=$?
    end_others
    kill_and_wait "${agent_pids[@]}"
    # The nodes first, so that their launcher collects their exit status.
    kill_and_wait "${pids[@]}"
    kill_and_wait "${launchers[@]}"
    if [ -n "${KEEP:-}" ] || [ "$status" != 0 ]; then
        echo "Data and logs are in $folder"
    else
        rm -rf "$folder"
    fi
    exit "$status"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

kill_and_wait() { # <pid>...
    local pid
    for pid; do
        [ -z "$pid" ] || kill -9 "$pid" 2>/dev/null || true
    done
    for pid; do
        while [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; do sleep 0.02; done
    done
}

step() { printf '\n== %s\n' "$*"; }
info() { printf '   %s\n' "$*"; }
indent() { sed 's/^/   | /'; }

fail() {
    printf '\nFAILED: %s\n' "$*" >&2
    tail -v -n 15 "$folder"/*.log >&2 || true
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

# For other programs than Holdfast.
ports=()
find_ports() { # <how many>
    local port=$((20000 + RANDOM % 10000))
    while [ "${#ports[@]}" -lt "$1" ]; do
        port=$((port + 1))
        port_taken "$port" || ports+=("$port")
    done
}

client_url() { echo "${client_urls[$1]}"; }
peer_url() { echo "${peer_urls[$1]}"; }

# The client URLs of all nodes except one.
urls_without() { # <number, or "none">
    local i urls=()
    for i in 0 1 2; do
        [ "$i" = "$1" ] || urls+=("$(client_url "$i")")
    done
    local IFS=,
    echo "${urls[*]}"
}

# The entries of a list in the line of `holdfast dev --json`, one on each line.
entries() { grep -o "\"$1\":\[[^]]*" <<<"$2" | cut -d[ -f2 | tr -d '"' | tr , '\n'; } # <list> <line>

# Starts three nodes, numbered from `first`, and waits for them. Continues with the data in the directory.
start_cluster() { # <first> <directory> <flags of holdfast dev>...
    local line
    read -r line < <(exec "$serve" dev --data-dir "$2" --client-port 0 --log-level info --json "${@:3}" \
        2>>"$folder/cluster-$1.log") || fail "the cluster has not started"
    launchers[$1]=$!
    mapfile -t -O "$1" pids < <(entries pids "$line")
    mapfile -t -O "$1" client_urls < <(entries endpoints "$line")
    mapfile -t -O "$1" peer_urls < <(entries peer_urls "$line")
    mapfile -t -O "$1" commands < <(grep -o '"[^"]*","serve",[^]]*' <<<"$line")
}

restart_node() { # <number>
    local words
    mapfile -t words < <(sed 's/^"//; s/"$//; s/","/\n/g' <<<"${commands[$1]}")
    "${words[@]}" >>"$folder/restarted-$1.log" 2>&1 &
    pids[$1]=$!
    # Removes the process from the shell's job list, so that its end is not reported in the output.
    disown
}

# Starts an agent for the first three nodes, sets `agent_url`, and waits until it is ready.
start_agent() {
    find_ports $((${#ports[@]} + 1))
    agent_url=http://127.0.0.1:${ports[-1]}
    "$serve" agent --endpoints "$(urls_without none)" --listen-client-urls "$agent_url" >>"$folder/agent.log" 2>&1 &
    agent_pids+=($!)
    disown
    wait_until "ready agent" is_ready "$agent_url"
}

is_ready() { [ "$(http_status "$1" /readyz)" = 200 ]; } # <URL>

http_status() { # <URL> <path>
    local status=""
    {
        exec 3<>"/dev/tcp/127.0.0.1/${1##*:}" || return 0
        printf 'GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n' "$2" >&3
        read -r -t 5 _ status _ <&3 || true
        exec 3>&-
    } 2>/dev/null
    echo "$status"
}
