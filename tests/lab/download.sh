#!/usr/bin/env bash
# Download what the lab runs into a cache, and install nothing. Usage: download.sh CACHE
set -euo pipefail
cache=$1 checkout=$(realpath "$(dirname "$0")/../..")
mkdir -p "$cache"
cd "$cache"

# Debian's container engines are only unpacked, so that no daemon starts on the machine.
if [[ ! -d engines ]]; then
  echo "==> downloading the container engines"
  rm -rf partial
  mkdir -p partial/{archives/partial,files}
  apt-get update -qq
  apt-get install -y -qq --download-only --reinstall --no-install-recommends \
    -o "Dir::Cache::Archives=$cache/partial/archives" -o APT::Sandbox::User=root \
    containerd docker.io podman conmon crun containernetworking-plugins iptables nftables tini \
    busybox-static mmdebstrap >/dev/null
  for package in partial/archives/*.deb; do dpkg -x "$package" partial/files; done
  mv partial/files engines
fi

# The base of our image: Debian, curl for the tests, and conda-forge's Python in /usr/local.
if [[ ! -f python-3.14.tar ]]; then
  echo "==> making a base image"
  rm -rf partial
  mkdir partial
  micromamba create -q -y -p "$cache/partial/python" --relocate-prefix /usr/local \
    --override-channels -c conda-forge python=3.14 pip
  mirror=$(apt-get indextargets --format '$(ORIGIN) $(REPO_URI)' 'Created-By: Packages' |
    awk '$1 == "Debian" && $2 !~ /security/ && !found++ { print $2 }')
  PATH=$PATH:$cache/engines/usr/bin unshare --mount mmdebstrap --quiet --mode=root --variant=essential \
    --include=passwd,curl,libstdc++6 --dpkgopt='path-exclude=/usr/share/doc/*' \
    --customize-hook="sync-in partial/python /usr/local" bookworm partial/python.tar "$mirror"
  mv partial/python.tar python-3.14.tar
  rm -r partial
fi

# The lab has no network, so the base image gets the packages that the Dockerfile installs.
if ! cat "$checkout"/requirements/{build,run}.txt | cmp -s - wheels/requirements; then
  echo "==> downloading the packages of the image"
  rm -rf wheels
  "$checkout/.venv/bin/python" -m pip download -qq --disable-pip-version-check --no-build-isolation \
    --python-version 3.14 --no-deps -d wheels -r "$checkout/requirements/build.txt" -r "$checkout/requirements/run.txt"
  cat "$checkout"/requirements/{build,run}.txt >wheels/requirements
fi
