#!/usr/bin/env bash
# Checks docs/operate/scaling.md: what --etcd-servers-overrides alone stores in a second cluster.
# Takes holdfast, holdfastctl and kube-apiserver from PATH; `kubernetes.sh split` builds the last, and runs this.
#
#   PORT=4379   the first of five ports; each cluster also takes those 10000 and 20000 higher
set -euo pipefail

port=${PORT:-4379}
main=$port busy=$((port + 2)) api=$((port + 4))
dir=$(mktemp -d)
cd "$dir"
trap 'jobs -p | xargs -r kill; wait' EXIT

fail() { echo "FAILED: $1; logs are in $dir"; exit 1; }

# members <first port> <separator>
members() { printf "http://127.0.0.1:%s\n" "$1" $(($1 + 10000)) $(($1 + 20000)) | paste -sd"$2"; }

# request <path> <further arguments of curl>
request() {
    curl -sfk --noproxy '*' --max-time 10 -o response.json --retry 60 --retry-delay 1 --retry-all-errors \
        -H 'Authorization: Bearer secret' -H 'Content-Type: application/json' "https://127.0.0.1:$api/$1" "${@:2}" ||
        fail "request for $1"
}

# create <path> <name> [further fields]
create() { request "$1" -d "{\"metadata\": {\"name\": \"$2\"}${3:+, $3}}"; }

start_api_server() {
    kube-apiserver --etcd-servers="$(members "$main" ,)" --bind-address=127.0.0.1 --advertise-address=192.0.2.1 \
        --secure-port="$api" --cert-dir=. --token-auth-file=tokens.csv --service-cluster-ip-range=10.0.0.0/24 \
        --service-account-issuer=test --service-account-key-file=key.pem --service-account-signing-key-file=key.pem \
        "$@" >>kube-apiserver.log 2>&1 &
    api_server=$!
    request readyz
}

# expect_in <main or busy> <key below /registry>
expect_in() {
    local cluster found=
    for cluster in main busy; do
        if holdfastctl --endpoints="$(members "${!cluster}" ,)" get "/registry/$2" --keys-only | grep -q .; then
            found+=$cluster
        fi
    done
    [ "$found" = "$1" ] || fail "$2 is in '$found', not in $1"
    echo "  $2: $1"
}

openssl genrsa -out key.pem 2048 2>/dev/null
echo 'secret,admin,admin,system:masters' >tokens.csv
for cluster in main busy; do
    holdfast dev --data-dir "$cluster" --client-port "${!cluster}" >"$cluster.log" 2>&1 &
    holdfastctl --endpoints="$(members "${!cluster}" ,)" wait --ready --timeout 1m &>>"$cluster.log" || fail "$cluster"
done

leases=apis/coordination.k8s.io/v1/namespaces/default/leases
start_api_server
create $leases before
kill "$api_server" && wait "$api_server"

urls=$(members "$busy" ';')
start_api_server --etcd-servers-overrides="/events#$urls,coordination.k8s.io/leases#$urls,example.org/widgets#$urls"
create $leases after
create api/v1/namespaces/default/events after '"involvedObject": {"namespace": "default"}'
create apis/events.k8s.io/v1/namespaces/default/events newer-api '"regarding": {"namespace": "default"},
    "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": "a.b/c", "reportingInstance": "a", "action": "a",
    "reason": "a", "type": "Normal"'
create api/v1/namespaces/default/configmaps after
create apis/apiextensions.k8s.io/v1/customresourcedefinitions widgets.example.org '"spec": {"group": "example.org",
    "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
    "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}'
create apis/example.org/v1/widgets after '"apiVersion": "example.org/v1", "kind": "Widget"'

expect_in busy leases/default/after
expect_in busy events/default/after
expect_in busy events/default/newer-api
expect_in main configmaps/default/after
# What the flag does not do: it ignores custom resources, and neither moves nor shows existing objects.
expect_in main example.org/widgets/after
expect_in main leases/default/before
request $leases
if grep -q '"before"' response.json || ! grep -q '"after"' response.json; then fail "wrong list of leases"; fi

# Before its store, which it needs to shut down.
kill "$api_server" && wait "$api_server"
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT
echo "PASSED: resources split over two clusters, $(kube-apiserver --version)"
