"""Every command says something: on an empty registry, about a missing name, and when repeated."""

import asyncio
import json
import re
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raftreg_cli.main import cli
from raftreg_cli.supervise import die_with_parent
from tests.cli.conftest import START_S_MAX, Dev, command_line, free_address
from tests.cli.test_every_command import LEAVES, WITHOUT_DATA
from tests.support.waiting import eventually

#: Nothing ever has this name, or this id.
GHOST = "ghost"
GHOST_ID = "0badc0de-0000-4000-8000-000000000000"
TOKEN = "70ce0000-0000-4000-8000-000000000000"

#: These lines run on an empty registry, and then again with --json. Only the last two write.
EMPTY = f"""
acl auth-method delete ghost
acl auth-method list
acl auth-method read ghost
acl auth-method update ghost --description x
acl binding-rule create --method ghost --all-jwts --bind-type service --bind-name web
acl binding-rule delete {GHOST_ID}
acl binding-rule list
acl binding-rule list --method ghost
acl binding-rule read {GHOST_ID}
acl binding-rule update {GHOST_ID} --description x
acl bootstrap
acl denials
acl denials --rules ghost
acl denials --rules anonymous
acl policy delete ghost
acl policy list
acl policy read ghost
acl policy update ghost --description x
acl role create ops --policy ghost
acl role delete ghost
acl role list
acl role read ghost
acl role update ghost --description x
acl token clone {GHOST_ID}
acl token create --role ghost
acl token delete {GHOST_ID}
acl token list
acl token list --method ghost
acl token read
acl token read {GHOST_ID}
acl token rotate {GHOST_ID}
acl token update {GHOST_ID} --description x
chaos list
chaos report
chaos report 999
chaos start ghost kill
chaos stop
chaos stop ghost
config delete service-defaults ghost
config diff service-defaults ghost
config export ghost --owner ghost
config history
config history service-defaults ghost
config list
config list ghost
config list service-defaults
config read service-defaults ghost
config restore service-defaults ghost 1
config write ghost
datacenter join rr1-x
datacenter list
datacenter remove ghost --yes
datacenter resume
datacenter update ghost --no-services
doctor
doctor --services
doctor --services ghost
edge list
edge print caddy
edge print nginx
edge remove ghost
external list
external remove ghost
forget --absent-for 1h
forget ghost
health
health --node ghost
health --service ghost
health --state critical
history list
history list --accessor {GHOST_ID}
history list --key ghost
history list --node ghost
history list --service ghost
history values
intention check web ghost
intention delete ghost web
intention delete {GHOST_ID}
intention list
intention match ghost
invite list
invite revoke ghost
kv cas ghost 7 x
kv delete ghost
kv delete ghost --recurse
kv export --yes
kv export ghost
kv get ghost
kv history ghost
kv import ghost
kv list
kv list ghost
kv list ghost --keys
kv renew ghost
kv undo 999
login --method ghost --bearer-token-file rules.hcl --token-sink-file token
logout
lookup ghost
lookup ghost --all
lookup ghost --one
lookup ghost --plain
maint
maint --enable --service ghost
maint --disable --service ghost
members
members --wan
mesh breaker test ghost
mesh breakers
mesh breakers --service ghost
mesh proxies
mesh retries ghost
mesh rollback ghost
mesh sidecars
mesh split ghost
mesh top --once
mesh top --once --service ghost
nodes
nodes --node-meta ghost:1
operator autopilot health
operator raft peers
operator raft remove ghost
operator raft transfer-leader
operator raft transfer-leader ghost
rollout abort ghost
rollout delete ghost
rollout history ghost
rollout pause ghost
rollout promote ghost
rollout resume ghost
rollout start ghost v2
rollout status ghost
rollout undo ghost
rtt ghost
services deregister ghost
services deregister ghost --node s1
services list
services register ghost
services show ghost
session create --node ghost
session destroy {GHOST_ID}
session info {GHOST_ID}
session list
session list --node ghost
session renew {GHOST_ID}
snapshot inspect ghost
snapshot restore ghost
status
template --once --template ghost:out
tls ca status
tls ca update ghost
token rotate --user ghost
version
watch --once --type key --key a
watch --once --type service --service web
why ghost
chaos allow ghost
history erase ghost
"""

#: These lines change something, in this order. Each runs twice, and the first run succeeds.
CHANGES = f"""
services register --name web --port 80
maint --enable
maint --disable
maint --enable --service web
maint --disable --service web
kv put a 1 --ttl 1h
kv renew a
kv cas b 0 1
kv export --file keys.json
kv import @keys.json
history erase a
history values off --yes
history values on
kv delete a
session create
config write defaults.hcl
mesh split web v2=10 --subset v1=Service.Port==80 --subset v2=Service.Port==81
mesh split web v2=20
mesh rollback web
config delete service-splitter web
intention create api web
intention delete api web
edge add example.com web
edge remove example.com
external add pay http://ADDRESS:8080 --no-check
external remove pay
chaos on
chaos allow web
chaos off
services deregister web
acl policy create keys --rules @rules.hcl
acl policy update keys --description x
acl role create ops --policy keys
acl role update ops --description x
acl token create --accessor {TOKEN} --role ops
acl token update {TOKEN} --description x
acl token clone {TOKEN}
acl token rotate {TOKEN}
acl token delete {TOKEN}
acl role delete ops
acl policy delete keys
acl auth-method create ci --type jwt --config @method.json
acl binding-rule create --method ci --all-jwts --bind-type service --bind-name web
acl auth-method delete ci
acl denials --clear
acl enforce --off
acl enforce
invite create
datacenter invite
kubernetes setup --registrar-token-file registrar --dns-token-file dns
kubernetes secret
mesh rotate-root
reload
tls ca create
tls cert create --server
snapshot save backup
snapshot inspect backup
snapshot restore backup
"""

LEFT_OUT = {
    "runs until it is stopped": (
        "agent, containers, demo, dev, edge run, envoy, kubernetes run, kv watch, proxy, server, "
        "mesh forward, services watch"
    ),
    "has the output of the program that it runs": "lock, run",
    "needs a Consul": (
        "bridge end, bridge finish, bridge import, bridge return, bridge run, bridge share-keys, "
        "bridge status, bridge switch, bridge wait"
    ),
    "changes the files or users of its host": (
        "context list, context use, grant create, grant list, grant revoke, init, join, leave"
    ),
    "needs a stopped server": "acl reset, operator recover",
    "waits for other hosts": "operator raft add, tls ca rotate",
    "prints a constant": "completion",
}

#: The arguments of these commands are nothing that could be missing, or they are secrets.
WITHOUT_A_NAME = (
    "acl auth-method create, acl policy create, chaos report, datacenter join, edge add, "
    "external add, history values, intention create, kv put, kv undo, snapshot save, watch"
)

Run = Callable[[str], Result]


def _lines(table: str) -> list[str]:
    return table.strip().splitlines()


def _command(line: str) -> str:
    return next(name for name in LEAVES if f"{line} ".startswith(f"{name} "))


def _write_files() -> None:
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    method = {"JWTValidationPubKeys": [pem], "JWTSupportedAlgs": ["ES256"], "BoundAudiences": ["a"]}
    Path("method.json").write_text(json.dumps(method))
    Path("rules.hcl").write_text('key "a" { policy = "read" }')
    Path("defaults.hcl").write_text('Kind = "service-defaults"\nName = "web"\nProtocol = "http"')


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Runs a line in this process, against a new cluster from `raftreg init`."""
    address = free_address()
    env = {**Dev(address, "").environment(), "RAFTREG_DIR": str(tmp_path / "host")}
    del env["RAFTREG_HTTP_ADDR"]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("raftreg_cli.call.CONNECT_S_MAX", START_S_MAX)
    _write_files()

    def run(line: str) -> Result:
        return CliRunner().invoke(cli, line.replace("ADDRESS", address).split(), env=env)

    made = run("init --node s1 --bind ADDRESS --set client_addr=ADDRESS")
    assert made.exit_code == 0, made.output
    command = command_line("server", "--config", "host/server.toml")
    with Path("server.log").open("wb") as log:
        process = subprocess.Popen(die_with_parent.command(command), env=env, stderr=log)
    try:
        asyncio.run(
            eventually(partial(asyncio.to_thread, lambda: "passing" in run("nodes").stdout))
        )
        yield run
    finally:
        process.terminate()
        process.wait(START_S_MAX)
    assert "Traceback" not in Path("server.log").read_text()


def _fault(line: str, ran: Result) -> str:
    """Return the rule that a command has broken, or ""."""
    if not isinstance(ran.exception, SystemExit | None) or "internal error" in ran.output.lower():
        return f"internal error {ran.exception!r}"
    if ran.exit_code not in {*range(6), 9} or re.search(
        "No such option|unexpected extra|Missing (arg|opt)", ran.stderr
    ):
        return "the line did not run"
    if not ran.output.strip():
        return "no output"
    name = next((each for each in (GHOST, GHOST_ID) if each in line), "")
    if not name or "--json" in line:
        return ""
    naming = [text for text in ran.output.splitlines() if name in text]
    if ran.exit_code == 0:  # "Deleted ghost." has the name, too
        naming = [text for text in naming if re.search(r"(?i)\b(no|not|nothing)\b", text)]
    return "" if naming else "the missing name is not reported"


def test_every_command_has_a_line_or_a_reason() -> None:
    """A command with an argument also needs a line with a missing name."""
    tested = {_command(line) for line in _lines(EMPTY) + _lines(CHANGES)}
    left_out = set(", ".join(LEFT_OUT.values()).split(", "))
    assert left_out == LEAVES.keys() - tested
    missing = {_command(line) for line in _lines(EMPTY) if GHOST in line or GHOST_ID in line}
    named = {n for n in tested if any(isinstance(p, click.Argument) for p in LEAVES[n].params)}
    assert named - missing == set(WITHOUT_A_NAME.split(", "))


@pytest.mark.system
def test_no_command_ends_as_an_empty_success(run: Run) -> None:
    """The lines share one cluster and its state, so they are one test."""
    named = [(line, name) for line in _lines(EMPTY) if (name := _command(line)) not in WITHOUT_DATA]
    as_json = [line.replace(name, f"{name} --json", 1) for line, name in named]
    runs = [(line, run(line)) for line in _lines(EMPTY) + as_json]
    for line in _lines(CHANGES):
        runs += [(line, first := run(line)), (line, run(line))]
        assert first.exit_code == 0, f"{line}: {first.output}"
    faults = [
        f"{line}: {fault}\n{ran.output}" for line, ran in runs if (fault := _fault(line, ran))
    ]
    assert not faults, "\n".join(faults)
