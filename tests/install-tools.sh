#!/usr/bin/env bash
# Install the programs of other projects that some tests run, on Debian or Ubuntu. What is there already stays.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
export PATH="$PATH:/usr/sbin:/sbin" # where Debian keeps servers

declare -A PACKAGE_OF=(
  [caddy]=caddy
  [cc]=build-essential
  [chromedriver]=chromium-driver
  [chromium]=chromium
  [curl]=curl
  [dig]=dnsutils
  [dnsmasq]=dnsmasq-base
  [docker-compose]=docker-compose
  [etcd]=etcd-server
  [fusermount3]=fuse3
  [haproxy]=haproxy
  [ip]=iproute2
  [ss]=iproute2
  [nft]=nftables
  [nginx]=nginx-light
  [patronictl]=patroni
  [pebble]=pebble
  [prometheus]=prometheus
  [promtool]=prometheus
  [setpriv]=util-linux
  [sudo]=sudo
  [systemd-analyze]=systemd
  [unbound]=unbound
  [unshare]=util-linux
  [nsenter]=util-linux
  [openssl]=openssl
  # Debian builds Prometheus without discovery by Consul's API. VictoriaMetrics reads the same file.
  [victoria-metrics]=victoria-metrics
)

as_root=()
if ((EUID != 0)); then as_root=(sudo); fi

# Install packages without starting their services: 101 is "no" to Debian's invoke-rc.d.
install_packages() {
  local policy=/usr/sbin/policy-rc.d
  if [[ ! -e $policy ]]; then
    trap '"${as_root[@]}" rm -f /usr/sbin/policy-rc.d' EXIT
    printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
    "${as_root[@]}" chmod 0755 "$policy"
  fi
  "${as_root[@]}" apt-get install -y -qq --no-install-recommends "$@" </dev/null >/dev/null
}

# Debian 11 is the last release with a package of Consul. Take the program alone out of it, from the
# mirror that this machine uses, without adding that release to the machine's sources.
install_consul() {
  local mirror folder
  mirror=$(apt-get indextargets --format '$(ORIGIN) $(REPO_URI)' 'Created-By: Packages' |
    awk '$1 == "Debian" && $2 !~ /security/ { print $2; exit }')
  [[ -n $mirror ]] || { echo "no Debian mirror is set up here: install Consul 1.8 by hand" >&2; return 1; }
  folder=$(mktemp -d)
  mkdir -p "$folder/lists/partial"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bullseye main" >"$folder/sources.list"
  (
    cd "$folder"
    options=(-qq -o "Dir::Etc::SourceList=$folder/sources.list" -o Dir::Etc::SourceParts=-
      -o "Dir::State::Lists=$folder/lists" -o APT::Sandbox::User=root)
    "${as_root[@]}" apt-get "${options[@]}" update
    "${as_root[@]}" apt-get "${options[@]}" download consul
    dpkg -x consul_*.deb .
    "${as_root[@]}" install -m 0755 usr/bin/consul /usr/local/bin/consul
  )
  "${as_root[@]}" rm -rf "$folder"
}

packages=()
for program in "${!PACKAGE_OF[@]}"; do
  command -v "$program" >/dev/null || packages+=("${PACKAGE_OF[$program]}")
done
compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || packages+=(postgresql)
/usr/bin/python3 -c 'import consul' 2>/dev/null || packages+=(python3-consul) # Patroni's client

if ((${#packages[@]})) || ! command -v consul >/dev/null; then
  command -v apt-get >/dev/null || {
    echo "This script needs apt-get. Install these Debian packages' programs by hand: ${packages[*]} consul" >&2
    exit 1
  }
  "${as_root[@]}" apt-get update -qq
fi
if ((${#packages[@]})); then
  echo "==> installing: ${packages[*]}"
  install_packages "${packages[@]}"
fi
if ! command -v consul >/dev/null; then
  echo "==> installing: consul"
  if apt-cache policy consul | grep -q 'Candidate: [0-9]'; then install_packages consul; else install_consul; fi
fi

# Install programs that Debian lacks from conda-forge, into a folder that tests/support/tools.py knows.
# Usage: from_conda NAME PROGRAM PACKAGE…
from_conda() {
  local folder=/usr/local/lib/raftreg-$1 micromamba
  if [[ -x $folder/bin/$2 ]]; then
    :
  elif micromamba=$(command -v micromamba); then
    echo "==> installing: ${*:3}"
    "${as_root[@]}" "$micromamba" create -q -y -p "$folder" --override-channels -c conda-forge "${@:3}"
  else
    echo "The tests of $1 need micromamba: install it, and run this script again." >&2
  fi
}

from_conda mysql mysqld mysql-server=9
from_conda kubernetes kube-apiserver kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm etcd coredns
from_conda fronts nginx nginx=1.31 caddy=2.11
from_conda nomad nomad nomad=1.11
from_conda clients terraform terraform=1.15 terraform-provider-consul=2.23 vault=2.0 traefik=3.7 prometheus=2.34

# Clusters of two versions run the earlier one as its users did: on Python 3.11, with the libraries of 0.5.
from_conda released python3.11 python=3.11 pip
released=/usr/local/lib/raftreg-released/bin
if [[ -x $released/python3.11 && ! -x $released/raftreg ]]; then
  tree=$(mktemp -d)
  git -C "$(dirname "$0")/.." archive 5849e651 | tar -xC "$tree"
  pip=("${as_root[@]}" "$released/python3.11" -m pip install -qq --no-build-isolation)
  for part in build run; do "${pip[@]}" --require-hashes -r "$tree/requirements/$part.txt"; done
  "${pip[@]}" --no-deps "$tree"
  "${as_root[@]}" rm -rf "$tree"
fi

if ! node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2>/dev/null; then
  from_conda node node nodejs=26
  for program in /usr/local/lib/raftreg-node/bin/{node,npm}; do
    [[ ! -x $program ]] || "${as_root[@]}" ln -sf "$program" /usr/local/bin/
  done
fi
