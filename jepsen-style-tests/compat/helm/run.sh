#!/usr/bin/env bash
# Runs the chart with real pods, through the steps of steps.sh, while etcd's Go client writes and checks its keys.
# Fails at a lost write. Prints the gaps beside their aims, which depend on the machine and fail nothing.
#
#   run.sh [STEP...]   only these steps; `install` runs in any case if one needs it
#   BIN=target/debug   the folder of the programs
#   KEEP=1             leave the cluster running until the next run; its kubectl and helm are in target/helm-test/bin
#
# Needs what kube-up.sh and deploy/docker/build.sh need, and Go, helm, promtool, etcd, curl, and weed (SeaweedFS).
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/../../.."

readonly here=jepsen-style-tests/compat/helm chart=deploy/helm/holdfast
readonly all_steps=(render placement secure template region migrate
    install drill leader volume upgrade scale drain zone pods settings recover snapshot quorum restore)
export BIN=${BIN:-target/debug} KUBE_DIR=$PWD/target/helm-test PATH=$PATH:$PWD/target/tools
results=()

fail() { echo "FAILED: $*" >&2; exit 1; }
note() { echo "[${SECONDS}s] $*"; }

# eventually SECONDS COMMAND...
eventually() {
    local deadline=$((SECONDS + $1))
    until "${@:2}" >"$KUBE_DIR/attempt" 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "not within $1 s: ${*:2}: $(<"$KUBE_DIR/attempt")"
        sleep 0.5
    done
}

# prints PATTERN COMMAND...: whether the output has the pattern, also if the command fails.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    grep -Eq -- "$1" <<<"$output" || { echo "expected '$1' from ${*:2}, got: $output" >&2; return 1; }
}

# result NAME MILLISECONDS [AIM]
result() {
    local line
    line=$(printf '%-58s %6d ms' "$1" "$2")
    [ -z "${3:-}" ] || line+="   aim $3$([ "$2" -le "$3" ] || echo ': MISSED')"
    results+=("$line")
    note "$line"
}

# measure NAME [AIM]: checks all writes, and records the longest gap since the last call. LOSS_MS allows the loss of
# the last writes.
measure() {
    local writer report gap lost span
    for writer in service members; do
        report=$(kubectl exec "writer-$writer" -- wget -qO- http://127.0.0.1:8080/report)
        read -r gap lost span <<<"$report"
        if [ "$lost" != 0 ]; then
            [ "$span" -lt "${LOSS_MS:-0}" ] || fail "$1: $lost acknowledged writes of $span ms are lost"
            result "$1: $lost lost writes (endpoints: $writer)" "$span" "$LOSS_MS"
        fi
        result "$1: gap (endpoints: $writer)" "$gap" "${2:-}"
    done
}

start_s3() {
    cat >"$KUBE_DIR/s3.json" <<END
{"identities": [{"name": "test", "credentials": [{"accessKey": "test", "secretKey": "secret"}], "actions": ["Admin"]}]}
END
    kube-enter control setsid --fork weed server -dir=/var/lib -ip=10.200.0.1 -master.volumeSizeLimitMB=256 \
        -volume.max=100 -s3 -s3.config="$KUBE_DIR/s3.json" </dev/null >"$KUBE_DIR/log/s3.log" 2>&1
    eventually 120 kube-enter control curl --silent --show-error --fail --aws-sigv4 aws:amz:us-east-1:s3 \
        --user test:secret --request PUT http://10.200.0.1:8333/archive
    kubectl create secret generic archive --from-literal AWS_ENDPOINT=http://10.200.0.1:8333 \
        --from-literal AWS_ALLOW_HTTP=true --from-literal AWS_ACCESS_KEY_ID=test \
        --from-literal AWS_SECRET_ACCESS_KEY=secret
}

# On node a, which no step disturbs.
start_writer() {
    kubectl create --filename - <<END
apiVersion: v1
kind: Pod
metadata: { name: writer-$1 }
spec:
  nodeName: a
  restartPolicy: Never
  securityContext: { runAsNonRoot: true, runAsUser: 1, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: writer
      image: writer:local
      args: [$2]
      readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
END
    kubectl wait --for condition=Ready "pod/writer-$1" --timeout 1m
}

start_cluster() {
    local program
    for program in go helm promtool etcd weed curl; do
        command -v "$program" >/dev/null || fail "$program is not installed"
    done
    [ ! -e "$KUBE_DIR" ] || "$here/kube-down.sh"
    trap finish EXIT
    KUBE_STORE="$(realpath "$BIN")/holdfast serve" "$here/kube-up.sh"
    PATH=$KUBE_DIR/bin:$PATH
    IMAGE=docker.io/library/holdfast:test ARCHIVE=$KUBE_DIR/image.tar deploy/docker/build.sh
    kube-load "$KUBE_DIR/image.tar"
    (cd jepsen-style-tests/compat/go/etcd && CGO_ENABLED=0 go build -o "$KUBE_DIR/writer" ./writer)
    kube-image writer:local "$KUBE_DIR/writer"
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
    start_s3
}

finish() {
    local status=$? pod
    if [ "$status" != 0 ] && [ -x "$KUBE_DIR/bin/kubectl" ]; then
        rm -rf "$KUBE_DIR-logs"
        cp -r "$KUBE_DIR/log" "$KUBE_DIR-logs"
        "$KUBE_DIR/bin/kubectl" get pods --output wide || true
        for pod in $("$KUBE_DIR/bin/kubectl" get pods --output name); do
            "$KUBE_DIR/bin/kubectl" logs --all-containers "$pod" >"$KUBE_DIR-logs/${pod#pod/}.log" 2>&1 || true
        done
        echo "The logs are in $KUBE_DIR-logs"
    fi
    printf '%s\n' "" "${results[@]}"
    [ -n "${KEEP:-}" ] || [ ! -e "$KUBE_DIR" ] || "$here/kube-down.sh"
}

# shellcheck source=jepsen-style-tests/compat/helm/steps.sh
. "$here/steps.sh"
[ $# -gt 0 ] || set -- "${all_steps[@]}"
for step; do [[ " ${all_steps[*]} " = *" $step "* ]] || fail "unknown step $step; there are: ${all_steps[*]}"; done
start_cluster
for step; do
    [[ $step =~ ^(render|placement|secure|template|region|migrate|install)$ ]] || helm status holdfast >/dev/null 2>&1 || step_install
    note "== $step"
    "step_$step"
done
note "PASSED: $*"
