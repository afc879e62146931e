#!/usr/bin/env bash
# Starts a Kubernetes cluster that runs real pods, on one machine and without a registry. Needs root and cgroup v1.
#
# It has four "machines": `control` (store, API server, controllers, scheduler, DNS) and the nodes `a`, `b` and `c`,
# one in each zone. Each has its own network, mount, pid, uts, ipc and cgroup namespaces, and cgroups below the
# caller's. None has a route to the real network. kube-down.sh removes everything.
#
# Needs on PATH: containerd, runc, catatonit, busybox-static, nftables and iproute2 (Debian 12); the Kubernetes
# programs and coredns (conda-forge). Network policies are accepted, but not enforced.
#
#   KUBE_DIR          a new folder for all state (required)
#   CNI_DIR           the folder with ptp, host-local and loopback (default /usr/lib/cni)
#   KUBE_ZONES        default "a b c"
#   KUBE_STORE        the API server's store, a command that takes etcd's flags (default "holdfast serve")
#   KUBE_DNS_TTL      seconds for which DNS caches answers, also negative ones (default 30)
#   KUBE_VOLUMES      local volumes on each node (default 16)
#
# Afterwards:
#   export PATH=$KUBE_DIR/bin:$PATH         kubectl and helm for this cluster, and
#   kube-enter MACHINE COMMAND...           run a command on a machine; `control` reaches nodes and pods
#   kube-image NAME:TAG PROGRAM...          an image of busybox and these programs, loaded on all nodes
#   kube-load ARCHIVE                       load an image archive on all nodes
#   kube-enter control ip link set to-a down      cut node a off
set -euo pipefail

dir=$(realpath -m "${KUBE_DIR:?name a new folder in KUBE_DIR}")
cni_dir=${CNI_DIR:-/usr/lib/cni}
read -ra zones <<<"${KUBE_ZONES:-a b c}"
read -ra store <<<"${KUBE_STORE:-holdfast serve}"
dns_ttl=${KUBE_DNS_TTL:-30}
volumes=${KUBE_VOLUMES:-16}
control_ip=10.200.0.1
controllers=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)

fail() { echo "kube-up: $*" >&2; exit 1; }
step() { echo "[${SECONDS}s] $*"; }

wait_for() {
    local what=$1 deadline=$((SECONDS + 180))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $what; see $dir/log, then run kube-down.sh"
        sleep 0.3
    done
}

check_machine() {
    local program controller
    [ "$(id -u)" = 0 ] || fail "needs root"
    [ ! -e "$dir" ] || fail "$dir exists"
    for program in "${store[0]}" kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet kubectl \
        containerd containerd-shim-runc-v2 ctr runc catatonit busybox coredns nft ip openssl unshare nsenter pgrep; do
        command -v "$program" >/dev/null || fail "$program is not installed"
    done
    [ -x "$cni_dir/ptp" ] || fail "no CNI plugins in $cni_dir"
    for controller in "${controllers[@]}"; do
        grep -Eq "^[0-9]+:(name=)?$controller:" /proc/self/cgroup || fail "needs cgroup v1 with $controller on its own"
    done
}

write_tools() {
    local program
    {
        echo '#!/usr/bin/env bash'
        printf 'dir=%q\n' "$dir"
        printf 'export PATH=%q LD_LIBRARY_PATH=%q\n' "$PATH" "${LD_LIBRARY_PATH:-}"
        cat <<'END'
set -eu
machine=$1
shift
while read -r cgroup; do echo $$ >"$cgroup/$machine/cgroup.procs"; done <"$dir/cgroups"
export KUBECONFIG=$dir/kubeconfig KUBECACHEDIR=$dir/cache
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
exec nsenter --target "$(<"$dir/$machine/pid")" --net --mount --pid --uts --ipc --cgroup --wdns="$PWD" -- "$@"
END
    } >"$dir/bin/kube-enter"

    # Only the network namespace: the client keeps the caller's files, and gets its signals.
    for program in kubectl helm; do
        command -v "$program" >/dev/null || continue
        # shellcheck disable=SC2016 # the script expands it
        printf '#!/usr/bin/env bash\nKUBECONFIG=%q KUBECACHEDIR=%q exec nsenter --target "$(<%q)" --net -- %q "$@"\n' \
            "$dir/kubeconfig" "$dir/cache" "$dir/control/pid" "$(command -v "$program")" >"$dir/bin/$program"
    done

    {
        echo '#!/usr/bin/env bash'
        printf 'dir=%q zones=%q\n' "$dir" "${zones[*]}"
        cat <<'END'
set -eu
for zone in $zones; do "$dir/bin/kube-enter" "$zone" ctr --namespace k8s.io images import - <"$1" >/dev/null; done
END
    } >"$dir/bin/kube-load"

    {
        echo '#!/usr/bin/env bash'
        printf 'dir=%q busybox=%q\n' "$dir" "$(command -v busybox)"
        cat <<'END'
# The first program is the entry point; the others are in /usr/bin too. ENTRYPOINT, a JSON list, overrides it.
set -euo pipefail
name=$1
shift
work=$(mktemp -d "$dir/image.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/layer/{bin,usr/bin,etc,tmp}
cp "$busybox" "$work/layer/bin/busybox"
for applet in $("$busybox" --list); do [ "$applet" = busybox ] || ln -s busybox "$work/layer/bin/$applet"; done
for program; do
    cp "$program" "$work/layer/usr/bin/"
    for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*'); do cp --parents -L "$library" "$work/layer"; done
done
chmod -R a+rX "$work/layer"
tar -C "$work/layer" -cf "$work/layer.tar" .
cat >"$work/config.json" <<JSON
{"architecture": "$(dpkg --print-architecture)", "os": "linux",
 "config": {"Env": ["PATH=/usr/bin:/bin"], "Entrypoint": ${ENTRYPOINT:-[\"/usr/bin/${1##*/}\"]}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$work/layer.tar" | cut -c-64)"]}}
JSON
echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$name\"], \"Layers\": [\"layer.tar\"]}]" >"$work/manifest.json"
tar -C "$work" -cf "$work/image.tar" manifest.json config.json layer.tar
"$dir/bin/kube-load" "$work/image.tar"
END
    } >"$dir/bin/kube-image"
    chmod +x "$dir"/bin/*
}

on() { "$dir/bin/kube-enter" "$@"; }
kube() { "$dir/bin/kubectl" "$@"; }

# daemon MACHINE COMMAND...: it ends with its machine.
daemon() { on "$1" setsid --fork "${@:2}" </dev/null >>"$dir/log/$1-${2##*/}.log" 2>&1; }

make_cgroup() {
    mkdir "$1"
    if [ -e "$1/cpuset.cpus" ]; then
        cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
        cat "$1/../cpuset.mems" >"$1/cpuset.mems"
    fi
}

# Below the caller's cgroups, so that its limits hold for the cluster too.
make_cgroups() {
    local controller parent
    for controller in "${controllers[@]}"; do
        parent=$(sed -En "s/^[0-9]+:(name=)?$controller://p" /proc/self/cgroup)
        make_cgroup "/sys/fs/cgroup/$controller${parent%/}/kube-$$"
        echo "/sys/fs/cgroup/$controller${parent%/}/kube-$$" >>"$dir/cgroups"
    done
    # Otherwise the whole cluster has the weight of one process on a busy machine.
    echo 8192 >"$(grep '^/sys/fs/cgroup/cpu/' "$dir/cgroups")/cpu.shares"
}

# Runs as process 1 of a new machine, in which all mounts are private.
boot() {
    local home=$1 controller setting
    set -eu
    hostname "${home##*/}"
    ip link set lo up
    echo 1 >/proc/sys/net/ipv4/ip_forward

    mount --no-mtab -t tmpfs tmpfs /run
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for controller in "${@:2}"; do
        mkdir "/sys/fs/cgroup/$controller"
        mount -t cgroup -o "${controller/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$controller"
    done

    # Only the settings of this network namespace can be written. The kubelet finds the values that it wants.
    mount --bind /proc/sys/net /proc/sys/net
    mount --rbind /proc/sys /proc/sys
    mount -o remount,bind,ro /proc/sys
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" >"$home/sysctl/${setting//[\/=]/.}"
        mount --bind "$home/sysctl/${setting//[\/=]/.}" "/proc/sys/${setting%=*}"
    done
    mount --bind /dev/null /dev/kmsg

    mount --bind "$home/lib" /var/lib
    mount --bind "$home/log" /var/log
    # New peer groups: they reach this machine's containers, and not the real machine.
    mount --make-rshared /
    touch "$home/booted"
    exec catatonit -P
}

start_machine() {
    local machine=$1 home=$dir/$1 cgroup parent
    mkdir -p "$home"/{lib,log,sysctl}
    while read -r cgroup; do make_cgroup "$cgroup/$machine"; done <"$dir/cgroups"
    (
        while read -r cgroup; do echo "$BASHPID" >"$cgroup/$machine/cgroup.procs"; done <"$dir/cgroups"
        exec setsid unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc \
            bash -c "$(declare -f boot); boot \"\$@\"" boot "$home" "${controllers[@]}"
    ) </dev/null >"$dir/log/$machine-boot.log" 2>&1 &
    parent=$!
    disown
    wait_for "machine $machine" test -e "$home/booted"
    pgrep --parent "$parent" >"$home/pid"
}

connect_nodes() {
    local i j
    on control ip link add switch type bridge
    on control ip address add "$control_ip/24" dev switch
    on control ip link set switch up
    for i in "${!zones[@]}"; do
        nsenter --target "$(<"$dir/control/pid")" --net \
            ip link add "to-${zones[i]}" type veth peer name eth0 netns "$(<"$dir/${zones[i]}/pid")"
        on control ip link set "to-${zones[i]}" master switch up
        on control ip route add "10.244.$i.0/24" via "10.200.0.1$i"
        on "${zones[i]}" ip address add "10.200.0.1$i/24" dev eth0
        on "${zones[i]}" ip link set eth0 up
        on "${zones[i]}" ip route add default via "$control_ip"
        for j in "${!zones[@]}"; do
            [ "$i" = "$j" ] || on "${zones[i]}" ip route add "10.244.$j.0/24" via "10.200.0.1$j"
        done
    done
    # For webhooks and tests that call a service from the control machine.
    on control ip route add 10.96.0.0/16 via 10.200.0.10
}

# All components share one certificate of an administrator. Service accounts are subject to RBAC as usual.
make_credentials() {
    local i names="IP:$control_ip,IP:10.96.0.1,DNS:kubernetes.default.svc"
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    for i in "${!zones[@]}"; do names+=",IP:10.200.0.1$i"; done
    "${new[@]}" -subj /CN=ca -keyout "$dir/ca-key.pem" -out "$dir/ca.pem" 2>/dev/null
    "${new[@]}" -subj /O=system:masters/CN=admin -keyout "$dir/key.pem" -out "$dir/cert.pem" \
        -CA "$dir/ca.pem" -CAkey "$dir/ca-key.pem" -addext "subjectAltName=$names" \
        -addext basicConstraints=CA:FALSE 2>/dev/null
    openssl genrsa -out "$dir/accounts.pem" 2048 2>/dev/null
    cat >"$dir/kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{ name: local, cluster: { server: "https://$control_ip:6443", certificate-authority: "$dir/ca.pem" } }]
users: [{ name: admin, user: { client-certificate: "$dir/cert.pem", client-key: "$dir/key.pem" } }]
contexts: [{ name: local, context: { cluster: local, user: admin } }]
current-context: local
END
    chmod 600 "$dir/kubeconfig"
}

start_control_plane() {
    daemon control "${store[@]}" --data-dir /var/lib/store
    daemon control kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$control_ip" \
        --tls-cert-file "$dir/cert.pem" --tls-private-key-file "$dir/key.pem" --client-ca-file "$dir/ca.pem" \
        --kubelet-client-certificate "$dir/cert.pem" --kubelet-client-key "$dir/key.pem" \
        --kubelet-certificate-authority "$dir/ca.pem" --kubelet-preferred-address-types InternalIP \
        --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/16 \
        --service-account-issuer https://kubernetes.default.svc \
        --service-account-{,signing-}key-file="$dir/accounts.pem"
    wait_for "the API server" kube get --raw /readyz
    daemon control kube-controller-manager --kubeconfig "$dir/kubeconfig" --leader-elect=false --secure-port 0 \
        --root-ca-file "$dir/ca.pem" --service-account-private-key-file "$dir/accounts.pem" \
        --flex-volume-plugin-dir /var/lib/volume-plugins
    daemon control kube-scheduler --kubeconfig "$dir/kubeconfig" --leader-elect=false --secure-port 0
    cat >"$dir/Corefile" <<END
cluster.local in-addr.arpa {
    errors
    kubernetes {
        kubeconfig $dir/kubeconfig local
        pods insecure
        ttl $dns_ttl
    }
    $([ "$dns_ttl" = 0 ] || echo "cache $dns_ttl")
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon control coredns -conf "$dir/Corefile"
}

start_runtime() {
    local zone=${zones[$1]} home=$dir/${zones[$1]}
    mkdir "$home/cni"
    cat >"$home/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
  "ipam": {"type": "host-local", "subnet": "10.244.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >"$home/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:local"
  # Ask for no better OOM score than the caller has, which would need CAP_SYS_RESOURCE.
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "$cni_dir"
  conf_dir = "$home/cni"
END
    daemon "$zone" containerd --config "$home/containerd.toml"
    wait_for "containerd on $zone" on "$zone" ctr version
}

start_kubelet() {
    local zone=${zones[$1]} home=$dir/${zones[$1]}
    cat >"$home/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
makeIPTablesUtilChains: false
volumePluginDir: /var/lib/volume-plugins
clusterDNS: [$control_ip]
clusterDomain: cluster.local
resolvConf: ""
tlsCertFile: $dir/cert.pem
tlsPrivateKeyFile: $dir/key.pem
authentication: { x509: { clientCAFile: $dir/ca.pem } }
# The disk is shared, and a deleted image cannot be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: 0%, imagefs.available: 0% }
END
    daemon "$zone" kubelet --config "$home/kubelet.yaml" --kubeconfig "$dir/kubeconfig" --node-ip "10.200.0.1$1" \
        --node-labels "topology.kubernetes.io/zone=$zone"
    daemon "$zone" kube-proxy --kubeconfig "$dir/kubeconfig" --proxy-mode nftables --cluster-cidr 10.244.0.0/16 \
        --oom-score-adj 0 --conntrack-max-per-core 0
}

# A released volume is not used again. Its files stay in $KUBE_DIR/ZONE/lib/volumes/NUMBER.
add_volumes() {
    local zone n
    {
        cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
        for zone in "${zones[@]}"; do
            for n in $(seq "$volumes"); do
                mkdir -p "$dir/$zone/lib/volumes/$n"
                cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: $zone-$n }
spec:
  storageClassName: local
  capacity: { storage: 100Gi }
  accessModes: [ReadWriteOnce]
  local: { path: /var/lib/volumes/$n }
  nodeAffinity:
    required:
      nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [$zone] }] }]
END
            done
        done
    } | kube create --filename - >/dev/null
}

check_machine
mkdir -p "$dir"/{bin,log}
write_tools
make_cgroups
step "Starting machines"
for machine in control "${zones[@]}"; do start_machine "$machine"; done
connect_nodes
for i in "${!zones[@]}"; do start_runtime "$i"; done
ENTRYPOINT='["/usr/bin/catatonit", "-P"]' "$dir/bin/kube-image" pause:local "$(command -v catatonit)"
step "Starting the control plane"
make_credentials
start_control_plane
step "Starting kubelets"
for i in "${!zones[@]}"; do start_kubelet "$i"; done
add_volumes
for zone in "${zones[@]}"; do wait_for "node $zone" kube wait --for condition=Ready "node/$zone" --timeout 5s; done
wait_for "the default service account" kube get serviceaccount default
step "Ready: export PATH=$dir/bin:\$PATH"
