#!/usr/bin/env bash
# Applies deploy/kubernetes to a real API server, which runs on Holdfast, in a namespace that allows only restricted
# pods. No pod runs. Needs kube-apiserver, kubectl and openssl.
set -euo pipefail
cd "$(dirname "$0")/../.."

for program in kube-apiserver kubectl; do
    command -v "$program" >/dev/null || { echo "SKIPPED: $program is not installed"; exit 0; }
done
# shellcheck source=deploy/demo-cluster.sh
source deploy/demo-cluster.sh

step "Starting three members and an API server"
find_ports 7
for i in 0 1 2; do start_node "$i"; done
for i in 0 1 2; do wait_ready "$i"; done
openssl genrsa -out "$folder/accounts.pem" 2048 2>/dev/null
echo "secret,admin,1,system:masters" >"$folder/tokens"
kube-apiserver --etcd-servers "$(urls_without none)" --bind-address 127.0.0.1 --secure-port "${ports[6]}" \
    --advertise-address 192.0.2.1 --cert-dir "$folder" --token-auth-file "$folder/tokens" \
    --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer test \
    --service-account-{,signing-}key-file="$folder/accounts.pem" >"$folder/apiserver.log" 2>&1 &
pids+=($!)
disown

kube() {
    kubectl --kubeconfig /dev/null --cache-dir "$folder/cache" --server "https://127.0.0.1:${ports[6]}" \
        --insecure-skip-tls-verify --token secret --namespace holdfast --warnings-as-errors "$@"
}
until=$((SECONDS + wait_max_s))
until kube get --raw /readyz >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$until" ] || fail "the API server is not ready: $(tail -n 3 "$folder/apiserver.log")"
    sleep 0.5
done

step "Applying the manifests"
kube create namespace holdfast | indent
kube label namespace holdfast pod-security.kubernetes.io/{enforce,warn}=restricted | indent
kube apply --validate=strict --filename deploy/kubernetes | indent
