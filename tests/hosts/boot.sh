#!/usr/bin/env bash
# Boot a host, as process 1 of new namespaces within those of network.sh.
# Usage: boot.sh NAME ADDRESS LOGS CONTROL_GROUP ENVIRONMENT_OF_TESTS PREFIX_OF_PYTHON
#
# The host sees this machine's /usr and /etc through overlays, and the Python of the tests as /srv/python.
# It can write only to its own disk and its logs. Its systemd knows none of the distribution's units,
# and can't change the kernel.
set -euo pipefail
name=$1 address=$2 logs=$3 packages=$5 python=$6
directory=${logs%/*}
disk=$directory/disks/${logs##*/} group=$4/${logs##*/}

# The hardware address follows the IP address, so no neighbour's cache is ever out of date.
ip link add eth0 address "$(printf '02:00:00:00:00:%02x' "${address##*.}")" \
  type veth peer name "$name" netns /proc/1/ns/net
nsenter --net=/proc/1/ns/net ip link set "$name" master switch up
ip address add "$address/24" dev eth0
ip link set eth0 up
ip link set lo up
ip route add default via "${address%.*}.254"
echo "$name" >/proc/sys/kernel/hostname

[[ -d $disk ]] && is_new=false || is_new=true
mkdir -p "$disk"/{root,{changes,work}/{etc,usr,srv/python}}
mount --bind "$disk/root" "$disk/root"
cd "$disk/root"
mkdir -p dev etc home opt proc root run srv/{packages,python,shared} sys tmp usr var/{lib,log,tmp}
overlay() { mount -t overlay overlay -o "lowerdir=$1,upperdir=$disk/changes/$2,workdir=$disk/work/$2" "$2"; }
overlay /etc etc
overlay /usr usr
overlay "$python" srv/python
mount --bind "$logs" var/log
mount --bind -o ro "$directory/shared" srv/shared
mount --bind -o ro "$packages" srv/packages
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
ln -s pts/ptmx dev/ptmx
: >var/log/systemd.log
ln -s /var/log/systemd.log dev/kmsg

if $is_new; then
  cp -P /bin /sbin /lib /lib64 . 2>/dev/null || true
  chmod 1777 tmp var/tmp
  ln -s /run var/run
  mkdir -p "$disk/local"/{bin,lib,share}
  rm -rf etc/{raftreg,systemd,sysusers.d,init.d,pip.conf,hosts,resolv.conf,hostname,machine-id} \
    usr/lib/systemd/{system,system-generators} usr/lib/sysusers.d/*
  sed -i '/^raftreg:/d' etc/{passwd,shadow,group,gshadow}
  mkdir -p etc/systemd/system usr/lib/systemd/system/service.d
  for each in sysinit basic multi-user network-online shutdown; do
    printf '[Unit]\nDefaultDependencies=no\n' >usr/lib/systemd/system/$each.target
  done
  printf '[Service]\nStandardOutput=append:/var/log/units.log\n' >usr/lib/systemd/system/service.d/log.conf
  useradd --prefix "$PWD" --create-home --no-log-init reader
  echo 'reader ALL=(ALL) NOPASSWD: ALL' >etc/sudoers.d/reader
fi
mount --bind "$disk/local" usr/local
echo "127.0.0.1 localhost $name" >etc/hosts
: >etc/machine-id

mkdir -p "$group"
echo 0 >"$group/cgroup.procs"
pivot_root . .
umount --lazy .
cd /
exec unshare --cgroup sh -c 'mount -t cgroup2 cgroup2 /sys/fs/cgroup && exec "$@"' - \
  setpriv --bounding-set -sys_time,-sys_module,-sys_boot,-sys_rawio \
  env -i container=tests /usr/lib/systemd/systemd --unit multi-user.target --log-target kmsg
