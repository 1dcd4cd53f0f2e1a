#!/usr/bin/env bash
# Hold the network and the disks of some hosts until standard input ends; then all of them end.
# Usage: network.sh DIRECTORY. Prints "ready" and the control group of the hosts.
set -euo pipefail

if (($$ == 1)); then
  mount -t tmpfs tmpfs "$1/disks"
  ip link add switch up type bridge
  echo "ready $2"
  exec cat
fi

hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)
group=$(mktemp -d "$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/raftreg-tests-XXXXXX")
trap 'find "$group" -depth -type d -delete' EXIT
mkdir "$1/disks"
unshare --pid --fork --kill-child --mount-proc --net bash "$0" "$1" "$group"
