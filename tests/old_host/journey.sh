#!/usr/bin/env bash
# A server from `init`, an agent from `join`, and a deletion that is undone. run.sh ends the processes.
set -euo pipefail
trap '(($? == 0)) || tail -n 30 ./*.log' EXIT

# Usage: shows TEXT COMMAND... Repeat the command until it prints the text.
shows() {
  local deadline=$((SECONDS + 120))
  until "${@:2}" >last.log 2>&1 && grep -F "$1" last.log; do
    ((SECONDS < deadline)) || return
    sleep 0.5
  done
}

raftreg init --dir server --node server-1 --bind 127.0.0.1 >init.log
raftreg server --config server/server.toml 2>server.log &
export RAFTREG_HTTP_TOKEN_FILE=server/management-token
shows server-1 raftreg nodes

raftreg join --dir agent --bind 127.0.0.2 --set client=127.0.0.2 "$(raftreg invite)"
raftreg agent --config agent/agent.toml 2>agent.log &
export RAFTREG_HTTP_ADDR=127.0.0.2:8500
shows "web1 " raftreg nodes

raftreg kv put app/greeting hello
index=$(raftreg kv delete --recurse app/ 2>&1 | grep -Po 'kv undo \K\d+')
raftreg kv undo "$index"
shows hello raftreg kv get app/greeting
shows "2 of 2 alive" raftreg status
if grep -E 'Traceback|history_not_re' server.log agent.log; then exit 1; fi
