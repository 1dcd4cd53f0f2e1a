"""Calling by name with Docker and nftables, which continuous integration lacks."""

import re

from tests.e2e.test_calling_by_name import PROGRAM
from tests.lab.pages import follow
from tests.support.wheel import ROOT

REDIRECT = f"""
ip link set lo up
echo 127.1.0.1 api > hosts && mount --bind hosts /etc/hosts
{{
    raftreg dev &
    echo '{{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}}' > api.json
    until raftreg config write api.json; do sleep 0.2; done
    raftreg proxy --service api --local-port 9001 -- {PROGRAM} http 127.0.0.1 9001 api &
    raftreg proxy --service web --local-port 8080 --upstream api:9191 \
        -- {PROGRAM} http 0.0.0.0 8080 web &
    until curl -s 127.0.0.1:9191 | grep 'api for web' && curl -s 127.0.0.1:8080; do sleep 0.2; done
}} >&2
curl -s http://api:8080/
nft -f rule.nft
curl -s http://api:8080/
"""


async def test_the_example_for_compose(shell, image):
    # Debian has Compose as a program of its own.
    shell.environment["BASH_FUNC_docker%%"] = '() { shift; docker-compose "$@"; }'
    try:
        await follow(shell, "deploy/examples/by-name/README.md", "Compose")
    finally:
        await shell.attempt("docker compose down -v")


async def test_a_rule_redirects_the_programs_own_port(shell):
    page = (ROOT / "docs/guides/calling-by-name.md").read_text()
    (shell.directory / "rule.nft").write_text(re.findall(r"```nft\n(.*?)```", page, re.DOTALL)[0])
    printed = await shell.run("unshare --net --mount --pid --fork --kill-child bash -e", REDIRECT)
    assert printed.splitlines() == ["web for nobody", "api for web"]
