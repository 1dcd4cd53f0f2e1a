#!/usr/bin/env bash
# Run one program of Kubernetes' control plane. These programs change nothing on the machine.
# Usage: control_plane.sh DIRECTORY ADDRESS (prepare | etcd | apiserver | controllers) [FLAG…]
set -euo pipefail
cd "$1"
address=$2 part=$3
shift 3

case $part in
prepare)
  openssl genrsa -out accounts.key 2048 2>/dev/null
  openssl rand -hex 16 >admin.token
  echo "$(<admin.token),admin,admin,system:masters" >tokens.csv
  install -m 0600 /dev/stdin kubeconfig <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://$address:6443", certificate-authority: $PWD/apiserver.crt}}]
users: [{name: admin, user: {token: "$(<admin.token)"}}]
contexts: [{name: test, context: {cluster: test, user: admin}}]
current-context: test
END
  ;;
etcd)
  exec etcd --data-dir etcd --unsafe-no-fsync --log-level warn --listen-peer-urls "http://$address:2380" \
    --listen-client-urls "http://$address:2379" --advertise-client-urls "http://$address:2379" "$@"
  ;;
apiserver)
  exec kube-apiserver --etcd-servers "http://$address:2379" --cert-dir . \
    --bind-address "$address" --advertise-address "$address" --service-cluster-ip-range 10.96.0.0/16 \
    --token-auth-file tokens.csv --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-account-issuer https://kubernetes.default.svc "$@"
  ;;
controllers)
  exec kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --service-account-private-key-file accounts.key --root-ca-file apiserver.crt \
    --kube-api-qps 200 --kube-api-burst 400 --flex-volume-plugin-dir volume-plugins "$@"
  ;;
esac
