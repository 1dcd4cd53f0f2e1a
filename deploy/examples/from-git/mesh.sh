#!/bin/sh
# Compares a cluster with the entries in common/ and in the folder of an environment.
#
#   ./mesh.sh check production           validate the files, without a cluster
#   ./mesh.sh plan production            show the changes, and save them in plan.txt
#   ./mesh.sh apply production MESSAGE   make the changes of plan.txt, and no others
#   ./mesh.sh drift production           exit with 1 if the cluster differs from the files
#
# README.md lists the variables.
set -eu
cd "$(dirname "$0")"
usage='usage: mesh.sh check|plan|apply|drift ENVIRONMENT [MESSAGE]'
action=${1:?$usage} environment=${2:?$usage}

# Run `config write` with a token that ends with the command.
write() {
  : "${ID_TOKEN:?the JWT of this job is missing}"
  raftreg login --method ci --bearer-token-command 'printenv ID_TOKEN' -- \
    raftreg config write common "./$environment" --owner platform --prune \
    --cluster "${CLUSTER_ID:?raftreg config export prints it}" "$@"
}

case $action in
check) raftreg config write common "./$environment" --offline ;;
plan)
  trap 'cat plan.txt' EXIT
  write --check >plan.txt
  ;;
apply)
  hash=$(sed -n 's/^[0-9].* Plan \([0-9a-f]*\)\.$/\1/p' plan.txt)
  message=$(printf %.500s "${3:?$usage}")
  set -- --plan "${hash:?plan.txt has no plan}" -m "$message"
  # The consent names one plan, so a variable that stays set accepts no other.
  if [ "${ACCEPT_HARM:-}" = "$hash" ]; then set -- "$@" --yes; fi
  write "$@" || {
    code=$?
    [ $code != 9 ] || echo "In CI, run this job again with the variable ACCEPT_HARM=$hash." >&2
    exit $code
  }
  ;;
drift) write --check --exit-code ;;
*)
  echo "$usage" >&2
  exit 2
  ;;
esac
