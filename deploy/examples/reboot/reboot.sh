#!/bin/sh
# Drains and reboots one host. Run it for many hosts at once: the leader decides the order.
set -eu
host=$1
boot() { ssh -n -o BatchMode=yes -o ConnectTimeout=5 "$host" cat /proc/sys/kernel/random/boot_id; }

before=$(boot)
raftreg maint --enable --node "$host" --reason 'patch day' --wait 2h
ssh -n "$host" sudo systemctl reboot || true # the connection may end first

# Maintenance must not end before the host has gone down.
tries=120
until now=$(boot 2>/dev/null) && [ "$now" != "$before" ]; do
    tries=$((tries - 1))
    [ "$tries" -gt 0 ] || { echo "$host has not rebooted, and stays in maintenance" >&2; exit 1; }
    sleep 5
done
raftreg maint --disable --node "$host" --reason 'patch day' --wait 10m
