#!/usr/bin/env bash
# Run a command in a new lab, in which `start.sh` can start Kubernetes, Docker and Podman.
# Usage, as root on Debian 12: lab.sh COMMAND…
#
# A kubelet and a container engine change the whole machine: kernel settings, control groups and the
# firewall. The lab has namespaces of its own, in which these are private or read-only. It has no
# route to any other network. When the command ends, all processes and files of the lab are gone.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
cache=/var/cache/raftreg-lab kubernetes=/usr/local/lib/raftreg-kubernetes/bin

if (($$ != 1)); then
  ((EUID == 0)) || { echo "the lab needs root" >&2; exit 1; }
  [[ -x $kubernetes/kubelet ]] || { echo "run \`make test-tools\` first" >&2; exit 1; }
  "$here/download.sh" "$cache"
  disk=$(mktemp -d)
  trap 'rm -rf --one-file-system "$disk"' EXIT
  unshare --net --mount --pid --uts --ipc --fork --mount-proc --kill-child "$0" "$disk" "$@"
  exit
fi

disk=$1 lab=/run/raftreg-lab
shift
mount --make-rprivate /
hostname node-1

# The machine's sockets and state are hidden, and the engines' files appear in /usr and /etc.
mkdir -p "$disk"/{etc,opt,work/{etc,opt},var/{lib,log,tmp,cache},lab/{bin,cache,home,log,kubernetes}}
mount -t tmpfs tmpfs /run
mkdir $lab
mount --bind "$disk/lab" $lab
mount --bind -o ro "$cache" $lab/cache
mount -t overlay overlay -o "lowerdir=$cache/engines/usr:/usr" /usr
cp -a "$cache"/engines/etc/{cni,containers} "$disk/etc"
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/work/etc" /etc
rm -rf /etc/{resolv.conf,hosts,docker,containerd,kubernetes}
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
printf '127.0.0.1 localhost\n10.0.0.1 node-1\n' >/etc/hosts
ln -s /run "$disk/var/run"
# containerd writes to /opt, and the Python of the tests may be there.
mount -t overlay overlay -o "lowerdir=/opt,upperdir=$disk/opt,workdir=$disk/work/opt" /opt
mount --bind "$disk/var" /var
mount --make-rshared /var
mount --make-rshared /run

# Control groups and the settings of the whole kernel are read-only. crun refuses both versions at once.
if mountpoint -q /sys/fs/cgroup/unified; then umount /sys/fs/cgroup/unified; fi
findmnt --raw --noheadings --submounts --output TARGET /sys | xargs -n 1 mount -o remount,bind,ro
for each in kernel vm fs; do mount --bind -o ro /proc/sys/$each /proc/sys/$each; done
# The kubelet insists on these values, so it gets private files with them.
for each in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p /run)
  echo "${each#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${each%=*}"
done
printf '#!/bin/sh\nexec /usr/bin/crun --cgroup-manager=disabled "$@"\n' | install /dev/stdin $lab/bin/crun
for each in ip{,6}tables{,-save,-restore}; do ln -s /usr/sbin/xtables-legacy-multi $lab/bin/$each; done
ln -s /usr/bin/docker $kubernetes/{kube*,helm,etcd,coredns} $lab/bin

ip link set lo up
ip link add node0 address 02:00:00:00:00:01 type bridge
ip address add 10.0.0.1/24 dev node0
ip link set node0 up
ip route add 10.96.0.0/16 dev node0
echo 1 >/proc/sys/net/ipv4/ip_forward

exec env -i HOME=$lab/home LANG=C.UTF-8 TERM="${TERM:-dumb}" CI="${CI:-}" \
  PATH="$lab/bin:$(realpath "$here/../../.venv/bin"):/usr/sbin:/usr/bin:/sbin:/bin" \
  KUBECONFIG=$lab/kubernetes/kubeconfig DOCKER_HOST=unix:///run/docker.sock tini -- "$@"
