"""An ordinary call of each command, or the reason why it is not timed."""

import asyncio
import contextlib
import os
import shlex
from collections.abc import Iterator, Sequence
from functools import cache, partial
from typing import Any, NamedTuple

import msgspec
from click.testing import CliRunner

from bench.failure import BenchFailure
from bench.holds.store import VALUE, transactions, write_entry
from bench.issuer import Issuer
from bench.operations.operation import Operation, Scope
from bench.operations.site import Site
from raftreg_cli.main import cli

#: A line has a scope, a command, and after `|` the same for `consul`. Indented lines form a group
#: with the line above. While one line of a group is measured, the earlier ones prepare its call,
#: and the later ones clean up. A line with the scope `-` is never measured.
#:
#: `{n}` is unique for a call, and the other names are fields of JSON that an earlier line printed.
#: A command with `@` goes to the agent. One with `!` may report a finding by its exit code.
#: A second form of a command has its description after `#`.
_TABLE = """
one lookup svc-1
one why svc-1 --no-probe
one services show svc-1
all services list | catalog services -tags
one @services register --name s{n} --port 80 --no-check | @services register -name s{n} -port 80
  one @maint --enable --service s{n} | @maint -enable -service s{n}
  one @services deregister s{n} | @services deregister -id s{n}
one @run --name s{n} --no-check --drain 0s -- true
all nodes | catalog nodes
all members | members
all health
one !rtt node-1 node-2
one kv get app/0000001 | kv get app/0000001
all kv list lock/ | kv get -recurse lock/
all kv export app/ | kv export app/
one kv put k{n} 1 --ttl 1h | kv put k{n} 1
  one kv renew k{n}
  one kv history k{n}
  one kv delete k{n} | kv delete k{n}
  one history erase k{n}
one kv cas k{n} 0 1
  - kv get k{n} --json
  one kv undo {ModifyIndex}
all kv import @{files}/keys.json | kv import @{files}/keys.json
  - kv delete --recurse imported/ | kv delete -recurse imported/
one history list --key app/0000001
one history values
one session create --ttl 1h --json
  one session info {ID}
  one session renew {ID}
  one session destroy {ID}
all session list
one @lock k{n} -- true | @lock k{n} true
one watch --once --type service --service svc-1 | watch -type service -service svc-1
one template --once --template {files}/template:{files}/rendered
one config write {files}/entry.json | config write {files}/entry.json
  one config delete service-defaults plain | config delete -kind service-defaults -name plain
one config read service-resolver svc-1 | config read -kind service-resolver -name svc-1
all config list service-resolver | config list -kind service-resolver
all config list # all kinds
all config export {files}/export-{n}
one mesh split svc-2 v2=10 --yes
  one config diff service-splitter svc-2
  one mesh rollback svc-2 --yes
one config history service-splitter svc-1
- config read service-splitter svc-3 --json
  - mesh split svc-3 v2=10 --yes
  one config restore service-splitter svc-3 {ModifyIndex} --yes
one intention check web svc-1 | intention check web svc-1
one intention match svc-1 | intention match svc-1
all intention list
one intention create s{n} svc-1 | intention create s{n} svc-1
  one intention delete s{n} svc-1 | intention delete s{n} svc-1
one external add s{n} tcp://127.0.0.1:1 --allow web --no-check
  one external remove s{n}
all external list
one edge add s{n}.example svc-0 --name small
  one edge remove s{n}.example --name small
all edge list
- @services register --name canary --meta version=v1 --no-check
  one rollout start canary v2 --subset v2=Service.Meta.version==v2
  one rollout pause canary
  one rollout resume canary
  one rollout promote canary
  one rollout abort canary --yes
  one rollout delete canary --yes
- @services register --name undone --meta version=v1 --no-check
  - rollout start undone v2 --subset v2=Service.Meta.version==v2
  one rollout status undone --watch=false
  one rollout history undone
  one rollout undo undone --yes
one mesh retries svc-1
one mesh breaker test svc-1
all mesh breakers
all mesh top --once
all @mesh sidecars
all @mesh proxies
one chaos on
  one chaos allow svc-1
  one chaos stop
  one chaos off
all chaos list
all !status
all !doctor
one operator raft peers | operator raft list-peers
one !operator autopilot health
all @reload | @reload
all datacenter list | catalog datacenters
one version | version
"""
_WITH_TOKENS = """
one acl policy create p{n} | acl policy create -name p{n}
  one acl policy read p{n} | acl policy read -name p{n}
  one acl policy update p{n} --description x | acl policy update -name p{n} -description x
  one acl policy delete p{n} | acl policy delete -name p{n}
all acl policy list | acl policy list
one acl role create r{n} --policy policy-0 | acl role create -name r{n} -policy-name policy-0
  one acl role read r{n} | acl role read -name r{n}
  one acl role update r{n} --description x
  one acl role delete r{n} | acl role delete -name r{n}
all acl role list | acl role list
one acl token create --role role-0 --json | acl token create -role-name role-0 -format json
  one acl token read {AccessorID} | acl token read -id {AccessorID}
  one acl token update {AccessorID} --description x
  one acl token rotate {AccessorID}
  one acl token delete {AccessorID} | acl token delete -id {AccessorID}
- acl token create --json
  one acl token clone {AccessorID}
all acl token list | acl token list
one acl auth-method create m{n} --type jwt --config @{files}/method.json
  one acl auth-method read m{n}
  one acl auth-method update m{n} --description x
  one acl auth-method delete m{n}
all acl auth-method list
- acl auth-method create m{n} --type jwt --config @{files}/method.json
  one acl binding-rule create --method m{n} --all-jwts --bind-type service --bind-name a --json
  one acl binding-rule read {ID}
  one acl binding-rule update {ID} --description x
  one login --method m{n} --bearer-token-file {files}/jwt --token-sink-file {files}/login
  one logout --token-file {files}/login
  one acl binding-rule delete {ID}
  - acl auth-method delete m{n}
all acl binding-rule list
all acl denials
one acl enforce --yes
one invite create --json
  one invite revoke {ID}
all invite list
all forget --absent-for 30d --dry-run
all tls ca status
"""
#: The last lines, as agents fetch their whole view again after a restore.
_SNAPSHOTS = """
all snapshot save {files}/snapshot --yes | snapshot save {files}/snapshot
  all snapshot inspect {files}/snapshot | snapshot inspect {files}/snapshot
- snapshot save {files}/snapshot --yes | snapshot save {files}/snapshot
  all snapshot restore {files}/snapshot --yes | snapshot restore {files}/snapshot
"""

NOT_TIMED = {
    "runs until it is stopped": (
        "agent, bridge run, containers, demo, dev, edge run, envoy, kubernetes run, kv watch, "
        "mesh forward, proxy, server, services watch"
    ),
    "asks no registry": (
        "completion, edge print caddy, edge print nginx, kubernetes secret, tls ca create, "
        "tls cert create"
    ),
    "is a step of a migration from Consul": (
        "bridge end, bridge finish, bridge import, bridge return, bridge share-keys, "
        "bridge status, bridge switch, bridge wait"
    ),
    "changes the files or users of its host": (
        "context list, context use, grant create, grant list, grant revoke, init, join, leave, "
        "tls ca update, token rotate"
    ),
    "runs once for a cluster": "acl bootstrap, kubernetes setup",
    "needs a stopped server": "acl reset, operator recover",
    "changes the servers or the certificates of the cluster": (
        "mesh rotate-root, operator raft add, operator raft remove, "
        "operator raft transfer-leader, tls ca rotate"
    ),
    "needs a second cluster": (
        "datacenter invite, datacenter join, datacenter remove, datacenter resume, "
        "datacenter update"
    ),
    "needs minutes of calls through sidecars": "chaos report, chaos start",
}

_IN_QUICK = frozenset({"raftreg lookup", "raftreg services list", "raftreg kv put"})
#: Exit codes of findings: something is wrong, or missing.
_FINDINGS = (1, 4)


class _Line(NamedTuple):
    """A line of the table. `scope` is None for `-`, and `consul` may be empty."""

    scope: Scope | None
    ours: str
    consul: str

    @property
    def name(self) -> str:
        """The command without its arguments."""
        command: Any = cli
        words = ["raftreg"]
        ours, _, form = self.ours.partition(" # ")
        for word in ours.lstrip("@!").split():
            if hasattr(command, "get_command"):
                command = command.get_command(None, word)
                words.append(word)
        return " ".join(words) + (form and f", {form}")


def operations() -> list[Operation]:
    """Return the operations, each with the name of its command, as in `raftreg kv get`."""
    return [
        Operation(
            name=line.name,
            scope=line.scope,
            before=partial(_prepare, group[:at]),
            run=partial(_run, line),
            after=partial(_run_all, group[at + 1 :]),
            in_consul=bool(line.consul),
            consul_times=None,  # the start of Python alone takes as long as a command of Consul
            needs_tokens=table is _WITH_TOKENS,
            is_command=True,
            in_quick=line.name in _IN_QUICK,
        )
        for table in (_TABLE, _WITH_TOKENS, _SNAPSHOTS)
        for group in _groups(table)
        for at, line in enumerate(group)
        if line.scope
    ]


def _groups(table: str) -> list[list[_Line]]:
    groups: list[list[_Line]] = []
    for text in table.strip().splitlines():
        if not text.startswith(" "):
            groups.append([])
        scope, _, commands = text.strip().partition(" ")
        ours, _, consul = commands.partition(" | ")
        groups[-1].append(_Line(Scope.__members__.get(scope.upper()), ours, consul))
    return groups


async def _prepare(lines: Sequence[_Line], site: Site, kept: dict[str, Any]) -> None:
    """Run lines as `_run_all`. The first call for a site adds what only commands need."""
    if "files" not in site.kept:
        files = site.kept["files"] = site.directory / "commands"
        files.mkdir()
        for name, content in _files(site):
            (files / name).write_bytes(content)
        if not site.is_consul:
            await _add_gateways(site)
    kept["files"] = site.kept["files"]
    await _run_all(lines, site, kept)


def _files(site: Site) -> Iterator[tuple[str, bytes]]:
    keys = [{"key": f"imported/{n}", "value": VALUE} for n in range(site.size.keys // 100)]
    yield "keys.json", msgspec.json.encode(keys)
    yield "entry.json", b'{"Kind": "service-defaults", "Name": "plain", "Protocol": "http"}'
    yield "template", b'{% for each in service("svc-1") %}{{ each.port }}{% endfor %}'
    yield "method.json", msgspec.json.encode(_issuer().method()["Config"])
    yield "jwt", _issuer().sign().encode()


_issuer = cache(Issuer)


async def _add_gateways(site: Site) -> None:
    """Add `Size.entries` outside services, and a tenth as many edges with ten sites each."""
    names = [f"outside-{n}" for n in range(site.size.entries)]
    await site.send_all(
        transactions(
            operation
            for name in names
            for operation in (
                {"Node": {"Verb": "set", "Node": {"Node": name, "Address": "127.0.0.1"}}},
                {"Service": {"Verb": "set", "Node": name, "Service": {"Service": name}}},
            )
        )
    )
    entries = [
        write_entry("terminating-gateway", "external", Services=[{"Name": n} for n in names])
    ]
    for first in range(0, len(names), 10):
        sites = [{"Name": name, "Hosts": [f"{name}.example"]} for name in names[first : first + 10]]
        listener = {"Port": 8080, "Protocol": "http", "Services": sites}
        entries.append(write_entry("ingress-gateway", f"edge-{first}", Listeners=[listener]))
    await site.send_all(entries)


async def _run_all(lines: Sequence[_Line], site: Site, kept: dict[str, Any]) -> None:
    """Run lines that are not measured: those of raftreg in this process, which is faster."""
    for line in lines:
        await _run(line, site, kept, is_measured=False)


async def _run(line: _Line, site: Site, kept: dict[str, Any], *, is_measured: bool = True) -> None:
    """Run a line, and keep the fields of the JSON that it asks for.

    A site without a `program` runs all commands in this process.

    Raises:
        BenchFailure: The command has failed.
    """
    text = line.consul if site.is_consul else line.ours
    if not text:
        return
    words = shlex.split(text.lstrip("@!").format_map(kept), comments=True)
    env = {k: v for k, v in os.environ.items() if not k.startswith(("RAFTREG_", "CONSUL_"))}
    env |= site.environment | {"RAFTREG_DIR": os.devnull}
    if text.startswith("@"):
        env["CONSUL_HTTP_ADDR"] = f"http://{site.agent}"
    if site.is_consul or (site.program and is_measured):
        code, output, errors = await _in_process_of_its_own([*site.program, *words], env)
    else:
        ran = await asyncio.to_thread(CliRunner().invoke, cli, words, env=env)
        code, output, errors = ran.exit_code, ran.stdout_bytes, ran.stderr or repr(ran.exception)
    if code and not (text.startswith("!") and code in _FINDINGS):
        raise BenchFailure(f"{shlex.join(words)}: exit code {code}: {errors}")
    if words[-1] in {"--json", "json"}:
        kept |= msgspec.json.decode(output)


async def _in_process_of_its_own(
    words: Sequence[str], env: dict[str, str]
) -> tuple[int, bytes, str]:
    """Run a program; return its exit code, its output and its errors."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *words, env=env, stdin=asyncio.subprocess.DEVNULL, stdout=pipe, stderr=pipe
    )
    try:
        output, errors = await process.communicate()
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
    return await process.wait(), output, errors.decode(errors="replace")
