# shellcheck shell=bash disable=SC2154 # run.sh sets the variables
# The steps of run.sh. What they do to repair or change the cluster is in docs/start/helm.md.

readonly planned_gap_ms=1000 healing_ms=60000 all_pods_gap_ms=10000 archive_loss_ms=1000
readonly wait=(--wait --wait-for-jobs --timeout 3m)
# For the releases whose clients have neither TLS nor a login.
readonly open=(--set 'auth.enabled=false,tls.client.enabled=false')
readonly members=app.kubernetes.io/instance=holdfast,app.kubernetes.io/component=member

now_ms() { date +%s%3N; }
ctl() { kubectl exec holdfast-0 -- holdfastctl "$@"; }
upgrade() { helm upgrade holdfast "$chart" --reset-then-reuse-values "$@" >/dev/null; }
job() { kubectl get statefulset "${1:-holdfast}" --output 'jsonpath=job/{.metadata.annotations.holdfast/job}'; }
job_log() { kubectl logs "$(job)"; }
uids() { kubectl get pod "$@" --output custom-columns=UID:.metadata.uid --no-headers; }
node_of() { kubectl get pod "$1" --output 'jsonpath={.spec.nodeName}'; }
pod_on() { kubectl get pods --selector "$members" --field-selector "spec.nodeName=$1" --output name | cut -d/ -f2; }
leader() { ctl status | sed -n 's/^Voters: .*; leader //p'; }
others() { printf '%s\n' holdfast-{0,1,2} | grep -vx "$1"; }

# all_ready [MEMBERS]
all_ready() {
    local count=${1:-3}
    eventually 180 prints "^$count $count\$" \
        kubectl get statefulset holdfast --output 'jsonpath={.status.replicas} {.status.availableReplicas}'
    ctl wait --ready --timeout 2m
    [ "$(ctl member list | wc -l)" = "$count" ] || fail "not $count members: $(ctl member list)"
}

# lose_volumes POD...
lose_volumes() {
    kubectl delete pvc "${@/#/data-}" --wait=false
    kubectl delete pod "$@"
}

# serves_nothing POD...: they run, and answer not even a read that needs no quorum.
serves_nothing() {
    local pod
    for pod; do
        eventually 120 kubectl exec "$pod" -- wget -qO- http://127.0.0.1:2381/livez
        prints '^Error: ' kubectl exec "$pod" -- holdfastctl get writer --prefix --consistency s --command-timeout 2s
        prints False kubectl get pod "$pod" --output 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'
    done
}

module_dir() { (cd / && go mod download -json "$1" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p'); }

step_render() {
    local all=(--set tls.client.requireCertificate=true)
    local operators=(--set 'tls.peer.issuerRef.name=ca,tls.client.issuerRef.name=ca,zones.source=pod'
        --set 'metrics.serviceMonitor.enabled=true,metrics.rules.enabled=true,metrics.dashboards.enabled=true'
        --set-json 'networkPolicy.clientsFrom=[{"podSelector": {"matchLabels": {"app": "web"}}}]')
    local manager prometheus
    helm lint --strict --quiet "$chart" "${all[@]}" "${operators[@]}"
    cmp <(helm template db "$chart" "${all[@]}") <(helm template db "$chart" "${all[@]}")
    prints replicas helm template db "$chart" --set replicas=2
    prints 'peer port' helm template db "$chart" --set tls.peer.enabled=false
    prints replicaCount helm template db "$chart" --set replicaCount=3
    prints 'set tls.client.enabled' helm template db "$chart" "${open[@]}" --set tls.client.requireCertificate=true
    prints 'init.follow.from' helm template db "$chart" --set init.follow.delay=1d
    prints retention helm template db "$chart" --set-string archive.retention=7
    prints 'quota-backend-bytes=157286MiB' helm template db "$chart" --set persistence.size=1.5TiB,job.timeout=90min
    prints 'preferred-leader-zones=a,b' helm template db "$chart" --set 'config.preferred-leader-zones={a,b}'
    prints 'excludes init.restore' helm template db "$chart" --set init.follow.from=/a,init.restore.from=/a
    prints 'archive of its own' helm template db "$chart" --set init.follow.from=/a,archive.url=/a/
    prints 'set auth.existingSecret' helm template db "$chart" --set init.follow.from=/a
    prints 'image: "mirror:5000/team/holdfast:' \
        helm template db "$chart" --set global.imageRegistry=mirror:5000,image.repository=ghcr.io/team/holdfast
    prints 'storageClassName: "fast"' helm template db "$chart" --set global.storageClass=fast
    prints 'storageClassName: "own"' helm template db "$chart" --set global.storageClass=fast,persistence.storageClass=own
    prints 'name: login' helm template db "$chart" --set 'global.imagePullSecrets={login}'
    helm template db "$chart" --api-versions security.openshift.io/v1 >"$KUBE_DIR/openshift.yaml"
    ! grep -E '(runAsUser|runAsGroup|fsGroup):' "$KUBE_DIR/openshift.yaml" || fail "OpenShift rejects fixed ids"

    manager=$(module_dir github.com/cert-manager/cert-manager@v1.19.1)
    prometheus=$(module_dir github.com/prometheus-operator/prometheus-operator@v0.86.1)/example/prometheus-operator-crd
    kubectl create --filename "$manager/deploy/crds/cert-manager.io_certificates.yaml" \
        --filename "$prometheus/monitoring.coreos.com_servicemonitors.yaml" \
        --filename "$prometheus/monitoring.coreos.com_prometheusrules.yaml"
    kubectl wait --for condition=Established crd --all
    helm template db "$chart" "${all[@]}" "${operators[@]}" >"$KUBE_DIR/all.yaml"
    kubectl create --dry-run=server --validate=strict --warnings-as-errors --filename "$KUBE_DIR/all.yaml" \
        --output name >"$KUBE_DIR/accepted"
    for kind in certificate servicemonitor prometheusrule networkpolicy; do grep "^$kind" "$KUBE_DIR/accepted"; done

    helm template db "$chart" --set metrics.rules.enabled=true --show-only templates/monitoring.yaml |
        kubectl create --dry-run=client --filename - --output 'jsonpath={.spec}' >"$KUBE_DIR/rules.json"
    promtool check rules "$KUBE_DIR/rules.json"
    ! grep -Eo 'journalctl|systemctl|"command":"[^k][^"]*' "$KUBE_DIR/rules.json" || fail "an alert is not for pods"
}

# A release of its own on nodes of too few zones, with ids like those that OpenShift assigns.
step_placement() {
    local own=(--selector 'app.kubernetes.io/instance=few,app.kubernetes.io/component=member') before
    local ids=podSecurityContext.runAsUser=1000650000,podSecurityContext.runAsGroup=0,podSecurityContext.fsGroup=1000650000
    change() { helm upgrade few "$chart" --reset-then-reuse-values "$@" >/dev/null; }
    nodes() { kubectl get pods "${own[@]}" --output 'jsonpath={.items[*].spec.nodeName}' | xargs -n1 | sort | xargs; }

    kubectl taint node c closed=true:NoSchedule
    helm install few "$chart" --values "$here/values.yaml" --set "archive.url=,$ids" >/dev/null
    eventually 180 prints 'Waiting .*has no node.*topology spread' kubectl events --for "$(job few-holdfast)"
    [ "$(nodes)" = 'a b' ] || fail "two members share a zone: $(nodes)"

    # The global class must not change the claims of a release that exists.
    change --set zones.minimum=2,global.storageClass=other "${wait[@]}"
    [[ $(nodes) = a\ [ab]\ b ]] || fail "not in two zones: $(nodes)"

    before=$(uids "${own[@]}")
    change --set zones.minimum=3
    eventually 120 prints 'Failed .*set zones.minimum=2' kubectl describe "$(job few-holdfast)"
    [ "$(uids "${own[@]}")" = "$before" ] || fail "a pod was restarted that gets no node"
    helm uninstall few --wait
    kubectl taint node c closed-
}

step_install() {
    local begun zone
    begun=$(now_ms)
    helm install holdfast "$chart" --values "$here/values.yaml" "${open[@]}" "${wait[@]}"
    result "install" $(($(now_ms) - begun))
    ctl status
    for zone in a b c; do prints "$(pod_on "$zone") .* $zone | $zone .*$(pod_on "$zone")" ctl topology; done
    helm test holdfast
    prints 'on by default' helm upgrade holdfast "$chart" --values "$here/values.yaml"
    start_writer service http://holdfast:2379
    start_writer members "$(printf 'http://holdfast-%d:2379, ' 0 1 2)"
    measure "no fault"
}

step_drill() {
    eventually 60 ctl backup now
    ctl backup drill
    measure "drill" "$planned_gap_ms"
}

step_leader() {
    kubectl delete pod "$(leader)"
    all_ready
    measure "delete the leader's pod" "$planned_gap_ms"
}

step_volume() {
    local begun pod
    begun=$(now_ms) pod=$(leader)
    lose_volumes "$pod"
    eventually 180 kubectl exec "$pod" -- holdfastctl wait --ready --timeout 0
    result "delete a volume: healed" $(($(now_ms) - begun)) "$healing_ms"
    all_ready
    measure "delete a volume" "$planned_gap_ms"
}

step_upgrade() {
    local down running before
    down=$(pod_on c)
    mapfile -t running < <(others "$down")
    before=$(uids "${running[@]}")
    kubectl cordon c
    kubectl delete pod "$down"
    # The second Job takes over from the first.
    for retention in 2h 3h; do
        upgrade --set "config.auto-compaction-retention=$retention"
        eventually 60 prints "Waiting: member $down is unreachable" job_log
        sleep 5
    done
    [ "$(uids "${running[@]}")" = "$before" ] || fail "a member was restarted while $down was down"
    kubectl uncordon c
    kubectl wait --for condition=Complete "$(job)" --timeout 5m
    job_log
    for pod in holdfast-{0,1,2}; do prints retention=3h kubectl get pod "$pod" --output yaml; done
    all_ready
    measure "upgrade while a member is down" "$planned_gap_ms"

    before=$(uids holdfast-{0,1,2})
    upgrade --set config.no-such-flag=1
    eventually 60 prints 'Error|CrashLoop' kubectl get pods --selector "$members"
    sleep 5
    [ "$(uids holdfast-{0,1,2} | grep -cFx "$before")" = 2 ] || fail "a bad upgrade has reached a second member"
    helm rollback holdfast "${wait[@]}"
    all_ready
    measure "bad upgrade, and rollback" "$planned_gap_ms"
}

step_scale() {
    local before replicas
    before=$(uids holdfast-0)
    # From the second time on, the claims of earlier members exist.
    for replicas in 5 3 5 rollback 1 3; do
        if [ "$replicas" = rollback ]; then
            helm rollback holdfast "${wait[@]}"
        else
            upgrade --set "replicas=$replicas" "${wait[@]}"
        fi
        job_log
        all_ready "${replicas/rollback/3}"
        measure "scale to ${replicas/rollback/3 by rollback}" "$planned_gap_ms"
    done
    [ "$(uids holdfast-0)" = "$before" ] || fail "scaling has restarted holdfast-0"
    kubectl delete pvc data-holdfast-{3,4}
}

step_drain() {
    ctl move-leader "$(pod_on b)"
    kubectl drain b --ignore-daemonsets --delete-emptydir-data --force --timeout 2m
    prints 'disruption budget' kubectl drain c --ignore-daemonsets --delete-emptydir-data --force --timeout 3s
    kubectl uncordon b c
    all_ready
    measure "drain the leader's node" "$planned_gap_ms"
}

step_zone() {
    ctl move-leader "$(pod_on b)"
    kube-enter control ip link set to-b down
    kubectl wait --for condition=Ready=Unknown node/b --timeout 2m
    measure "cut the leader's zone"
    kube-enter control ip link set to-b up
    kubectl wait --for condition=Ready node/b --timeout 2m
    all_ready
    measure "reconnect the zone"
}

step_pods() {
    kubectl delete pod holdfast-{0,1,2}
    measure "delete all pods" "$all_pods_gap_ms"
    all_ready
}

# Prints the ID that init.replaces needs.
cluster_id() { kubectl get configmap holdfast-cluster --output 'jsonpath={.data.cluster-id}'; }

# Two volumes are lost, and the third member's data becomes a new cluster.
# The leader holdfast-2 survives.
lose_quorum() {
    ctl move-leader holdfast-2
    lose_volumes holdfast-{0,1}
    serves_nothing holdfast-{0,1}
}

step_snapshot() {
    local id
    id=$(cluster_id)
    lose_quorum
    kubectl exec holdfast-2 -- holdfastctl snapshot save /var/lib/holdfast/backup.db --without-quorum
    kubectl cp holdfast-2:/var/lib/holdfast/backup.db "$KUBE_DIR/backup.db"
    prints ok kubectl exec -i holdfast-2 -- sh -c 'cmp - /var/lib/holdfast/backup.db && echo ok' <"$KUBE_DIR/backup.db"
    lose_volumes holdfast-2
    eventually 60 kubectl exec holdfast-0 -- true
    kubectl cp "$KUBE_DIR/backup.db" holdfast-0:/var/lib/holdfast/backup.db
    upgrade --set-string "init.replaces=$id,init.restore.snapshot=/var/lib/holdfast/backup.db" "${wait[@]}"
    job_log
    upgrade --set-string init.replaces=,init.restore.snapshot= "${wait[@]}"
    all_ready
    measure "lose two volumes, restore the third"
    eventually 60 ctl backup now
}

step_recover() {
    local id
    id=$(cluster_id)
    lose_quorum
    prints 'It serves' ctl recover --yes
    all_ready
    measure "lose two volumes, recover from the third"
    upgrade "${wait[@]}"
    [ "$(cluster_id)" != "$id" ] || fail "the ConfigMap has the old cluster"

    eventually 60 ctl backup now
    lose_volumes holdfast-{0,1,2}
    serves_nothing holdfast-{0,1,2}
    prints 'no member has data' ctl recover --yes
    all_ready
    LOSS_MS=$archive_loss_ms measure "lose all volumes, recover from the archive"
    upgrade "${wait[@]}"
}

step_settings() {
    local before cas=(1 '1,2' '2,1' 2) shown=('' 'by ones from CA2' 'remove CA1' 'Next step: none;') step
    before=$(uids holdfast-{0,1,2})
    prints 'Failed|failed' helm upgrade holdfast "$chart" --reuse-values --set config.max-txn-opps=200 "${wait[@]}"
    prints max-txn-opps kubectl logs "$(job)" --container config-check
    for step in 1 2 3; do
        upgrade --set "tls.peer.cas={${cas[step]}}" "${wait[@]}"
        eventually 180 prints "${shown[step]}" ctl config certificates
        eventually 180 all_have_same_cas
    done
    [ "$(uids holdfast-{0,1,2})" = "$before" ] || fail "a member was restarted"
    measure "a typo, and a new CA"
}

all_have_same_cas() {
    [ "$(ctl config certificates | awk '$1 ~ /^holdfast-/ { $1 = $3 = ""; print }' | sort -u | wc -l)" = 1 ]
}

# Leaves the cluster without a quorum, for `restore`.
step_quorum() {
    local away emptied
    away=$(pod_on c)
    mapfile -t emptied < <(others "$away")
    kubectl cordon c
    kubectl delete pod "$away"
    lose_volumes "${emptied[@]}"
    serves_nothing "${emptied[@]}"
    upgrade
    eventually 60 prints "init.replaces=$(cluster_id)" job_log
    kubectl uncordon c
    eventually 120 prints 'NO QUORUM' kubectl exec "$away" -- holdfastctl status
    sleep 10
    serves_nothing "${emptied[@]}"
}

step_restore() {
    local id
    id=$(cluster_id)
    helm uninstall holdfast --wait --cascade foreground
    kubectl delete pvc --selector app.kubernetes.io/instance=holdfast
    helm install holdfast "$chart" --values "$here/values.yaml" "${open[@]}" \
        --set-string "init.restore.from=s3://archive/holdfast,init.restore.timeline=$id" --wait >/dev/null
    eventually 120 prints "init.replaces=$id" job_log
    serves_nothing holdfast-{0,1,2}
    prints 'Failed|failed' upgrade --set-string "init.replaces=$id,init.restore.from=" "${wait[@]}"
    prints 'earlier data found' job_log
    upgrade --set-string "init.replaces=$id" "${wait[@]}"
    job_log
    all_ready
    LOSS_MS=$archive_loss_ms measure "install again from the archive"
}

# A release of its own, with the defaults: client TLS and authentication.
step_secure() {
    local secrets=(secret safe-holdfast-{root,peer-ca,peer-tls,client-ca}) before
    local in_pod=(kubectl exec safe-holdfast-0 --)
    helm install safe "$chart" --values "$here/values.yaml" "${wait[@]}" --set archive.url=
    ! kubectl logs "$(job safe-holdfast)" | grep 'Authentication enabled' || fail "it has served without authentication"
    helm test safe
    "${in_pod[@]}" holdfastctl put key value
    prints 'user name is empty' "${in_pod[@]}" env HOLDFASTCTL_USER= holdfastctl get key
    prints UnknownIssuer "${in_pod[@]}" holdfastctl --cacert /etc/holdfast/peer/ca.crt get key

    before=$(kubectl get "${secrets[@]}" --output yaml)
    helm upgrade safe "$chart" --reset-then-reuse-values "${wait[@]}" \
        --set auth.existingSecret=safe-holdfast-root \
        --set 'tls.client.requireCertificate=true,tls.client.extraNames={db.example.com}' >/dev/null
    [ "$(kubectl get "${secrets[@]}" --output yaml)" = "$before" ] || fail "an upgrade has changed a Secret"
    prints 'safe-holdfast-server-tls written' \
        kubectl logs --selector app.kubernetes.io/instance=safe,app.kubernetes.io/component=secrets
    prints '^value$' "${in_pod[@]}" env HOLDFASTCTL_USER= holdfastctl get key
    prints CertificateRequired "${in_pod[@]}" env -u HOLDFASTCTL_CERT -u HOLDFASTCTL_KEY holdfastctl get key
    helm test safe

    "${in_pod[@]}" holdfastctl move-leader safe-holdfast-2
    lose_volumes safe-holdfast-{0,1}
    eventually 120 prints 'Source: .* safe-holdfast-2' "${in_pod[@]}" holdfastctl recover --dry-run
    "${in_pod[@]}" holdfastctl recover --yes
    eventually 120 prints '^value$' "${in_pod[@]}" holdfastctl get key
    helm uninstall safe --wait
}

# A release as a GitOps tool applies it, without TLS at first.
step_template() {
    local in_pod=(kubectl exec plain-0 --) file=$KUBE_DIR/plain.yaml
    apply() {
        helm template plain "$chart" --skip-tests --values "$here/values.yaml" \
            --set archive.url=,fullnameOverride=plain,tls.peer.enabled=false,auth.enabled=false "$@" >"$file"
        kubectl apply --server-side --filename "$file" >/dev/null
    }
    apply --set tls.client.enabled=false
    kubectl wait --for condition=Complete "$(job plain)" --timeout 3m
    "${in_pod[@]}" holdfastctl put key value

    apply
    kubectl wait --for condition=Failed "$(job plain)" --timeout 3m
    prints 'tls.client.enabled is on by default' kubectl logs "$(job plain)"

    apply --set tls.client.enabled=true
    kubectl delete pod plain-{0,1,2}
    kubectl wait --for condition=Complete "$(job plain)" --timeout 3m

    kubectl delete --filename "$file" --cascade=foreground >/dev/null
    apply --set tls.client.enabled=true
    kubectl wait --for condition=Complete "$(job plain)" --timeout 3m
    prints '^value$' "${in_pod[@]}" holdfastctl get key

    apply --set tls.client.enabled=true,tls.peer.enabled=true
    kubectl wait --for condition=Failed "$(job plain)" --timeout 3m
    prints 'set tls.peer.enabled back' kubectl logs "$(job plain)"
    kubectl delete --filename "$file" >/dev/null
    kubectl delete secret,configmap --selector holdfast/cluster=plain
}

# Two releases of their own, with client TLS and authentication. Their values name no role after the installation.
step_region() {
    local secure=(--values "$here/values.yaml" --set replicas=1)
    local follow=(--set 'auth.existingSecret=east-holdfast-root,archive.existingSecret=,archive.optionsSecret=options')
    local release id
    on() { kubectl exec "$1-holdfast-0" -- holdfastctl "${@:2}"; }
    change() { helm upgrade "$1" "$chart" --reset-then-reuse-values "${wait[@]}" "${@:2}" >/dev/null; }
    switch() { on "$1" replication switchover --to "https://$2-holdfast:2379"; }
    # write PRIMARY SECONDARY VALUE
    write() {
        on "$1" put key "$3"
        eventually 60 prints "^$3\$" on "$2" get key --consistency s
        prints 'not the primary' on "$2" put key wrong
    }

    helm install east "$chart" "${secure[@]}" --set archive.url=s3://archive/east "${wait[@]}" >/dev/null
    on east user add web:secret
    eventually 60 on east backup now
    kubectl get secret east-holdfast-client-ca --output yaml | sed s/east-holdfast/west-holdfast/ |
        kubectl create --filename -
    kubectl create secret generic options --from-literal "options=$(printf '%s\n' AWS_ALLOW_HTTP=true \
        AWS_ENDPOINT=http://10.200.0.1:8333 AWS_ACCESS_KEY_ID=test '[s3://archive]' AWS_SECRET_ACCESS_KEY=secret)"
    helm install west "$chart" "${secure[@]}" "${follow[@]}" "${wait[@]}" \
        --set archive.url=s3://archive/west,init.follow.from=s3://archive/east
    write east west first
    change west --set replicas=3
    change west --set-string podAnnotations.restarted=1
    helm test west

    eventually 60 on west backup now
    switch east west
    write west east second
    for release in east west; do
        change "$release"
        helm test "$release"
    done
    change east --set-string podAnnotations.restarted=1
    prints '^web$' on west user list
    switch west east
    change west --set replicas=1
    write east west third

    # The old primary of a forced promotion can still be upgraded, and is then created again.
    on west replication promote --force --yes
    eventually 60 prints 'not the primary' on east put key lost
    change east
    eventually 60 on west backup now
    id=$(kubectl get configmap east-holdfast-cluster --output 'jsonpath={.data.cluster-id}')
    helm get values east --output yaml >"$KUBE_DIR/east.yaml"
    helm uninstall east --wait --cascade foreground
    kubectl delete pvc --selector app.kubernetes.io/instance=east
    helm install east "$chart" --values "$KUBE_DIR/east.yaml" "${wait[@]}" >/dev/null \
        --set-string "init.follow.from=s3://archive/west,init.replaces=$id,auth.existingSecret=east-holdfast-root"
    write west east fourth
    helm uninstall east west --wait
}

# A release of its own moves in from an etcd with authentication, and is upgraded before the cut-over.
step_migrate() {
    local source=http://10.200.0.1:3379 password=of-etcd
    local from=(--from "$source" --from-user "root:$password")
    on_etcd() { kube-enter control "$(realpath "$BIN")/holdfastctl" --endpoints "$source" "$@"; }
    on_new() { kubectl exec new-holdfast-0 -- holdfastctl "$@"; }

    kube-enter control setsid --fork etcd --data-dir /var/lib/source --listen-peer-urls http://127.0.0.1:3380 \
        --listen-client-urls "$source" --advertise-client-urls "$source" </dev/null >"$KUBE_DIR/log/etcd.log" 2>&1
    eventually 60 on_etcd put key first
    on_etcd user add "root:$password"
    on_etcd role add root
    on_etcd user grant-role root root
    on_etcd auth enable

    kubectl create secret generic etcd-root --from-literal "password=$password"
    helm install new "$chart" --values "$here/values.yaml" "${wait[@]}" >/dev/null \
        --set archive.url=s3://archive/new,tls.client.enabled=false,auth.existingSecret=etcd-root
    on_new migrate check "${from[@]}"
    on_new migrate start "${from[@]}"
    prints '^first$' on_new get key
    helm upgrade new "$chart" --reset-then-reuse-values --set-string podAnnotations.restarted=1 "${wait[@]}" >/dev/null
    on_new put key second
    prints '^second$' on_etcd --user "root:$password" get key

    # Debian's etcd 3.4 has no other client here.
    on_new migrate cutover --etcd-is-isolated
    prints 'corrupt cluster' on_etcd --user "root:$password" put key lost
    on_new migrate finish
    prints '^second$' on_new get key
    helm test new
    helm uninstall new --wait
}
