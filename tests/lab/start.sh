#!/usr/bin/env bash
# Start a part of the lab unless it runs, and wait until it works. Logs are in /run/raftreg-lab/log.
# Usage: start.sh (docker | podman | kubernetes | volumes | image | import NAME)
set -euo pipefail
lab=/run/raftreg-lab checkout=$(realpath "$(dirname "$0")/../..")
[[ -d $lab ]] || { echo "this would change the machine: run it in lab.sh" >&2; exit 1; }
cd $lab

# Run a program in the background, with NAME.pid and log/NAME.
daemon() {
  setsid "${@:2}" >>"log/$1" 2>&1 </dev/null &
  echo $! >"$1.pid"
}

wait_for() {
  local ends=$((SECONDS + 180))
  until "$@" >log/waiting 2>&1; do
    ((SECONDS < ends)) || { echo "in vain: $*" >&2; tail -n 5 log/* >&2; exit 1; }
    sleep 0.3
  done
}

# No registry can be reached, so builds of Debian and conda-forge stand in for two public images.
make_images() {
  local root
  root=$(mktemp -d -p $lab)
  chmod 0755 "$root"
  install -D cache/engines/bin/busybox "$root/bin/busybox"
  install -d -m 1777 "$root/tmp"
  chroot "$root" /bin/busybox --install -s /bin
  tar -C "$root" -c . | docker import -c 'CMD ["/bin/sleep", "inf"]' - busybox:stable
  docker import -c 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' cache/python-3.14.tar debian-python
  cp -r cache/wheels "$root"
  cat >"$root/Dockerfile" <<END
FROM debian-python
COPY wheels /wheels
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
END
  docker build -q -t python:3.14-slim "$root"
}

start_docker() {
  if ! docker version >/dev/null 2>&1; then
    daemon dockerd dockerd --add-runtime crun=$lab/bin/crun --default-runtime crun --oom-score-adjust 0 --dns 127.0.0.1
    wait_for docker version
  fi
  docker image inspect python:3.14-slim >/dev/null 2>&1 || make_images >/dev/null
}

start_podman() {
  start_docker
  cat >/etc/containers/containers.conf <<END
[containers]
cgroups = "disabled"
default_ulimits = []
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
END
  podman image exists busybox:stable || docker save busybox:stable | podman load -q >/dev/null
  local answers=(curl -sf --unix-socket /run/podman.sock http://podman/_ping)
  "${answers[@]}" >/dev/null || daemon podman podman system service --time 0 unix:///run/podman.sock
  wait_for "${answers[@]}"
}

ctr() { command ctr --address $lab/containerd.sock --namespace k8s.io "$@"; }

start_kubernetes() {
  start_docker
  [[ ! -e kubelet.pid ]] || return 0
  local plane=("$checkout/tests/kubernetes/control_plane.sh" "$lab/kubernetes" 10.0.0.1)
  local settings=$checkout/tests/lab/node
  "${plane[@]}" prepare
  daemon etcd "${plane[@]}" etcd
  daemon apiserver "${plane[@]}" apiserver
  cp -r "$settings" node
  daemon containerd containerd --config node/containerd.toml
  wait_for ctr version
  docker save busybox:stable python:3.14-slim | ctr images import - >/dev/null
  wait_for kubectl get --raw /readyz
  daemon controllers "${plane[@]}" controllers
  daemon scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
  daemon kubelet kubelet --config node/kubelet.yaml --kubeconfig "$KUBECONFIG" --cloud-provider= \
    --node-ip 10.0.0.1 --housekeeping-interval 60s
  daemon proxy kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode iptables --cluster-cidr 10.244.0.0/24 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 \
    --oom-score-adj 0
  daemon coredns coredns -conf node/Corefile
  wait_for kubectl wait --for condition=Ready node/node-1
  wait_for kubectl get serviceaccount default
  kubectl create -f node/storage.yaml >/dev/null
}

# Add empty volumes until ten are free. The lab has no provisioner.
start_volumes() {
  local free folder
  free=$(kubectl get persistentvolumes 2>&1 | grep -c Available || true)
  for (( ; free < 10; free++)); do
    folder=$(mktemp -d -p /var/lib volume.XXXXXX)
    chmod 0755 "$folder"
    kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: PersistentVolume
metadata: {generateName: volume-}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $folder}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
END
  done
}

# Build the project's image, and print its name.
start_image() {
  start_docker
  local id
  id=$(docker build -q --network none -f "$checkout/deploy/docker/Dockerfile" "$checkout")
  docker tag "$id" "localhost/raftreg:${id:7:12}"
  echo "localhost/raftreg:${id:7:12}"
}

# Hand an image of Docker to Kubernetes.
start_import() {
  [[ -n $(ctr images list -q "name==$1") ]] || docker save "$1" | ctr images import - >/dev/null
}

"start_$1" "${@:2}"
