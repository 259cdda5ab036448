#!/usr/bin/env bash
# Runs a single-host Kubernetes for tests: the control plane, kubelet, kube-proxy, containerd and CoreDNS.
#
#   scripts/kubernetes.sh up [IMAGE.tar...]    starts an empty cluster with these images, such as target/images/*.tar
#   scripts/kubernetes.sh load IMAGE.tar...    loads more images
#   scripts/kubernetes.sh run COMMAND...       runs a command on the host, with helm, helm3, kubectl, ctr and the
#                                              cluster's network and DNS
#   scripts/kubernetes.sh down                 stops the cluster and deletes its data
#   scripts/kubernetes.sh check                fails, with the reason, if this host cannot run the cluster
#
#   KUBERNETES_STATE    the cluster's directory (default ~/.cache/scatter/kubernetes). Logs are in log/, and entries in
#                       the file `hosts` override DNS records
#   KUBERNETES_DNS      seconds for which CoreDNS caches positive and negative answers (default 30; 0 for no cache)
#
# The cluster has its own Linux namespaces and no route out, so it cannot pull images. It does not change this
# machine's packet filters, mounts, kernel settings or container engine. It needs root, cgroup v1, gcc and openssl;
# scripts/tools.sh fetches the rest. Network policies are not enforced. Volumes are directories without a size limit,
# and each can be claimed once.
set -euo pipefail
self=$(realpath "$0")
cache=${SCATTER_CACHE:-${XDG_CACHE_HOME:-${HOME:-}/.cache}/scatter}
state=$(realpath -m "${KUBERNETES_STATE:-$cache/kubernetes}")
tools=(kube-etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy coredns
    containerd containerd-shim ctr runc cni ip iptables helm kubectl)
system_path=/usr/sbin:/usr/bin:/sbin:/bin
host=10.244.0.1 pods=10.244.0.0/20 services=10.96.0.0/16
pause=localhost/pause:1
socket=/run/own/containerd.sock
dns=${KUBERNETES_DNS:-30}
volumes=40
# Seconds to wait for each step, enough for a busy machine.
timeout=240

say() { echo "kubernetes: $*" >&2; }
fail() { say "$*"; exit 1; }

# await DESCRIPTION COMMAND...
await() {
    local what=$1 end=$((SECONDS + timeout))
    shift
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || fail "timed out after $timeout s waiting for the $what"
        sleep 0.5
    done
}

# Prints the pid of the process that holds the namespaces. Fails if it has exited, even if the pid was reused.
holder() {
    local pid
    pid=$(cat "$state/pid" 2>/dev/null) && grep -q -z -x -F -- "$state" "/proc/$pid/cmdline" 2>/dev/null \
        && echo "$pid"
}

check() {
    local program
    [ "$(id -u)" = 0 ] || fail "the cluster needs root; try sudo"
    [ -d /sys/fs/cgroup/memory ] || fail "the cluster needs cgroup v1, which this machine does not use"
    for program in gcc openssl; do command -v $program >/dev/null || fail "$program is missing"; done
}

link_tools() {
    local helm3
    "${self%/*}/tools.sh" "${tools[@]}" | xargs -r -d '\n' ln -s -t "$state/bin"
    helm3=$("${self%/*}/tools.sh" helm3)
    ln -s "$helm3" "$state/bin/helm3"
}

# The image that holds each pod's namespaces.
make_pause() {
    mkdir pause
    gcc -static -Os -x c -o pause/pause - <<'C'
#include <signal.h>
#include <unistd.h>
static void end(int number) { _exit(0); }
int main(void) { signal(SIGTERM, end); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }
C
    tar -C pause -cf pause/layer.tar pause
    cat >pause/config.json <<JSON
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/pause"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <pause/layer.tar | cut -c 1-64)"]}}
JSON
    printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' $pause >pause/manifest.json
    tar -C pause -cf pause.tar manifest.json config.json layer.tar
}

write_settings() {
    # One certificate serves as the CA certificate, for all servers, and for the only user.
    openssl req -x509 -newkey rsa:2048 -nodes -days 30 -keyout key.pem -out certificate.pem \
        -subj /O=system:masters/CN=user \
        -addext "subjectAltName=IP:127.0.0.1,IP:$host,IP:${services%.*}.1,DNS:kubernetes.default.svc" 2>/dev/null
    cat >kubeconfig <<YAML
apiVersion: v1
kind: Config
clusters: [{name: own, cluster: {server: "https://127.0.0.1:6443", certificate-authority: "$state/certificate.pem"}}]
users: [{name: own, user: {client-certificate: "$state/certificate.pem", client-key: "$state/key.pem"}}]
contexts: [{name: own, context: {cluster: own, user: own}}]
current-context: own
YAML
    cat >containerd.toml <<TOML
version = 2
root = "/var/lib/own"
state = "/run/own"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc.address = "$socket"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$pause"
# Pods get no more protection from the OOM killer than containerd itself has.
restrict_oom_score_adj = true
cni = {bin_dir = "$state/bin/cni", conf_dir = "$state/cni"}
TOML
    mkdir cni
    cat >cni/pods.conflist <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods",
 "isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$pods"}}]}
JSON
    cat >kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$socket
tlsCertFile: $state/certificate.pem
tlsPrivateKeyFile: $state/key.pem
authentication: {x509: {clientCAFile: "$state/certificate.pem"}}
clusterDomain: cluster.local
clusterDNS: [$host]
resolvConf: ""
volumePluginDir: /var/lib/kubelet/volume-plugins
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
failSwapOn: false
# Changed secrets reach pods sooner than with the default of one minute.
syncFrequency: 15s
# A nearly full disk must not evict pods or delete images, which cannot be pulled again.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
YAML
    touch hosts
    # Queries are never forwarded.
    cat >Corefile <<COREFILE
cluster.local {
    bind $host
    hosts $state/hosts {
        ttl 1
        reload 1s
        fallthrough
    }
    kubernetes {
        kubeconfig $state/kubeconfig own
        ttl $dns
    }
    $([ "$dns" = 0 ] || echo "cache $dns")
}
. {
    bind $host
    template ANY ANY {
        rcode NXDOMAIN
    }
}
COREFILE
    printf 'nameserver %s\nsearch cluster.local\noptions ndots:5\n' $host >resolv.conf
}

# Enters a new child cgroup in each hierarchy, so that the caller's limits apply to the cluster.
enter_cgroups() {
    local controllers path folder file
    while IFS=: read -r _ controllers path; do
        [ -n "$controllers" ] || continue
        folder=/sys/fs/cgroup/${controllers#name=}${path%/}/scatter-kubernetes-$$
        echo "$folder" >>cgroups
        mkdir "$folder"
        if [ "$controllers" = cpuset ]; then
            for file in cpuset.cpus cpuset.mems; do cat "$folder/../$file" >"$folder/$file"; done
        fi
        # With the default weight the whole cluster would get the CPU share of one process.
        [ ! -f "$folder/cpu.shares" ] || echo 8192 >"$folder/cpu.shares"
        echo $$ >"$folder/cgroup.procs"
    done <<<"$(cat /proc/self/cgroup)"
}

make_mounts() {
    local controllers setting
    umount --recursive /sys/fs/cgroup
    mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controllers _; do
        [ -n "$controllers" ] || continue
        mkdir "/sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done </proc/self/cgroup
    # The programs have fixed paths in these directories. The kubelet would also find other engines' sockets in /run.
    mount -t tmpfs tmpfs /run
    mount --bind lib /var/lib
    mount --bind log /var/log
    mount --bind resolv.conf /etc/resolv.conf
    # The kubelet would change these for the whole host. It sees files with the expected values instead.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" >"/run/${setting//\//.}"
        mount --bind "/run/${setting//\//.}" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /
}

make_network() {
    hostname host
    ip link set lo up
    ip link add pods address 02:00:00:00:00:01 type bridge
    ip address add "$host/${pods#*/}" dev pods
    ip link set pods up
    ip route add $services dev pods
    echo 1 >/proc/sys/net/ipv4/ip_forward
    echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
}

# Moves this process into a CPU cgroup beside the pods' cgroup, as systemd does with a host's services. Otherwise each
# thread of the control plane competes with all pods together, and a burst of its work can starve them.
enter_system_cgroup() {
    local shares
    for shares in /sys/fs/cgroup/*/cpu.shares; do
        [ -f "$shares" ] || continue
        mkdir "${shares%/*}/system"
        echo $$ >"${shares%/*}/system/cgroup.procs"
    done
}

start() { "$@" >"log/$1.log" 2>&1 & }

# The first process in the namespaces. When it exits, the kernel kills the others and removes their mounts.
inside() {
    local client=(--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false)
    make_mounts
    enter_system_cgroup
    make_network
    start etcd --data-dir=/var/lib/etcd --unsafe-no-fsync --listen-client-urls=http://127.0.0.1:2379 \
        --advertise-client-urls=http://127.0.0.1:2379 --listen-peer-urls=http://127.0.0.1:2380
    start containerd --config containerd.toml
    start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$host \
        --service-cluster-ip-range=$services --authorization-mode=RBAC \
        --tls-cert-file=certificate.pem --tls-private-key-file=key.pem --client-ca-file=certificate.pem \
        --kubelet-client-certificate=certificate.pem --kubelet-client-key=key.pem \
        --kubelet-preferred-address-types=InternalIP --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file=key.pem --service-account-signing-key-file=key.pem
    await "container runtime" test -S $socket
    ctr images import pause.tar
    await "API server" kubectl get --raw /readyz
    start kube-controller-manager "${client[@]}" --root-ca-file=certificate.pem \
        --service-account-private-key-file=key.pem --flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins
    start kube-scheduler "${client[@]}"
    start kubelet --kubeconfig=kubeconfig --config=kubelet.yaml --node-ip=$host --containerd=$socket
    # The conntrack table's size is a setting of the whole host, so leave it alone.
    start kube-proxy --kubeconfig=kubeconfig --cluster-cidr=$pods --conntrack-max-per-core=0 --oom-score-adj=0
    start coredns -conf Corefile
    touch started
    wait
}

make_volumes() {
    local number
    cat <<YAML
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: folders, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
YAML
    for number in $(seq $volumes); do
        mkdir -p "lib/volumes/$number"
        cat <<YAML
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: folder-$number}
spec:
  storageClassName: folders
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [host]}]}]}
YAML
    done
}

# The caller's environment is dropped, since it may name a proxy or another cluster.
clean_env=(env -i "PATH=$state/bin:$system_path" "HOME=$state/home" "KUBECONFIG=$state/kubeconfig"
    "KUBERNETES_STATE=$state" "CONTAINERD_ADDRESS=$socket" CONTAINERD_NAMESPACE=k8s.io "TERM=${TERM:-dumb}")

run() {
    local pid
    pid=$(holder) || fail "the cluster is not running; start it with: $0 up"
    nsenter --target "$pid" --net --mount --uts --pid="/proc/$pid/ns/pid_for_children" \
        env --chdir="$PWD" "${clean_env[@]}" "$@"
}

load() {
    local file
    for file in "$@"; do run ctr images import - <"$file" >/dev/null; done
}

# Cleans up after a failed start.
abort() {
    tail -n 5 "$state"/log/*.log >&2 2>/dev/null || true
    down
}

has_started() { [ -f "$state/started" ] || ! holder; }

up() {
    local began=$SECONDS
    check
    case $state in
        /run/* | /var/lib/* | /var/log/*) fail "$state would be hidden from the cluster; set KUBERNETES_STATE" ;;
    esac
    [ ! -e "$state" ] || fail "$state already exists; first run: $0 down"
    mkdir -p "$state"/{bin,lib,log,home}
    chmod 700 "$state"
    touch "$state/pid"
    trap abort EXIT
    link_tools
    (
        cd "$state"
        make_pause
        write_settings
        make_volumes >volumes.yaml
        setsid "${clean_env[@]}" "$self" --hold >log/start.log 2>&1 </dev/null &
        echo $! >pid
    )
    await "first process" holder
    await "control plane" has_started
    [ -f "$state/started" ] || fail "the cluster exited while starting"
    load "$@"
    run kubectl apply -f "$state/volumes.yaml" >/dev/null
    await "host" run kubectl wait --for=condition=Ready node/host
    await "service account" run kubectl get serviceaccount default
    await "DNS server" run getent hosts kubernetes.default.svc
    trap - EXIT
    say "ready after $((SECONDS - began)) s"
}

remove_cgroups() {
    local folder
    while read -r folder; do
        [ ! -d "$folder" ] || find "$folder" -depth -type d -delete || return 1
    done <"$state/cgroups"
}

down() {
    local pid
    [ -e "$state" ] || return 0
    [ -f "$state/pid" ] || fail "$state was not made by this script"
    if pid=$(holder); then kill -KILL "$pid"; fi
    # A cgroup can be removed once its last process has exited.
    [ ! -f "$state/cgroups" ] || await "processes to exit" remove_cgroups
    rm -rf --one-file-system "$state"
}

case ${1:-} in
    up | load | run | down | check) "$@" ;;
    --hold)
        enter_cgroups
        exec unshare --net --mount --propagation slave --uts --ipc --cgroup --pid --fork --kill-child --mount-proc \
            "$self" --inside "$state"
        ;;
    --inside) [ $$ = 1 ] && inside ;;
    *) fail "usage: $0 up [IMAGE.tar...] | load IMAGE.tar... | run COMMAND... | down | check" ;;
esac
