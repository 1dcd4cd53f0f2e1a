"""The checks of `raftreg doctor`, with facts about hosts in all conditions."""

import re
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftreg.config import AgentSettings, HttpLimits, ServerSettings
from raftreg.core import levels
from raftreg.problems import Problem
from raftreg.problems.json import ProblemListJson, problem_json
from raftreg.server.cluster.members import Member
from raftreg.server.limits.usage import StoreUsage
from raftreg.version import build
from raftreg_cli.doctor.checks import ALL
from raftreg_cli.doctor.diagnosis import Result, diagnose
from raftreg_cli.doctor.facts import (
    NO_LIST,
    Access,
    Answer,
    Certificate,
    Clock,
    Disk,
    Facts,
    File,
    Listener,
    NameLookup,
    Process,
    SettingsFile,
    Unknown,
)
from raftreg_cli.doctor.report import exit_code, lines, shape

_DAY_S = 86_400.0
_NOW_S = 1_000 * _DAY_S


def _process(node: str, zone: str, **more: Any) -> Process:
    found = Process(
        node=node,
        is_server=True,
        version=build(),
        http=(Listener("https", "10.0.0.1", 8501), Listener("http", "127.0.0.1", 8500)),
        feature_level=levels.NEWEST,
        zone=zone,
        files_max=65_536,
        files_open=40,
        started_s=_NOW_S - 9 * _DAY_S,
        backups=3,
    )
    return msgspec.structs.replace(found, **more)


def _member(number: int, **more: Any) -> Member:
    found = Member(id=f"id-{number}", name=f"s{number}", address=f"10.0.0.{number}:8300")
    store = StoreUsage(size_bytes=79 << 20, quota_bytes=100 << 20)
    return msgspec.structs.replace(found, **{"store": store} | more)


_SETTINGS = ServerSettings(
    data_dir="/data", bind="10.0.0.1", client="10.0.0.1", encrypt_key_file="/etc/key"
)
_WELL = Facts(
    now_s=_NOW_S,
    process=_process("s1", "a"),
    problems=(),
    listing=ProblemListJson(True, 0, ()),
    settings=SettingsFile(path="/etc/server.toml", settings=_SETTINGS),
    access=Access(mode="enforce"),
    servers=(_member(1, leader=True), _member(2), _member(3)),
    others=(_process("s2", "b"), _process("s3", "c")),
    clocks=(Clock("s1", 0.0), Clock("s2", -0.4), Clock("s3", 0.0)),
    disk=Disk(path="/data", kind="ext4", free=0.6),
    named_files=(
        File(path="/etc/server.toml", content="the settings", mode=0o100644, is_secret=False),
        File(path="/etc/key", content="the key of the cluster", mode=0o100640),
    ),
    data_files=(File(path="/data/raft/wal", content="data", mode=0o100600),),
    certificates=(
        Certificate(
            path="/etc/server.pem",
            use="HTTPS",
            ends_s=_NOW_S + 90 * _DAY_S,
            names=frozenset({"10.0.0.1", "s1"}),
            needs=frozenset({"10.0.0.1", "server.dc1.consul"}),
        ),
    ),
    names=NameLookup(
        name="consul.service.consul", port=8600, by_port=Answer.FOUND, by_resolver=Answer.FOUND
    ),
)


def _with(**changed: Any) -> Facts:
    """Other servers come without a list, so that their rules run in the command."""
    return msgspec.structs.replace(
        _WELL, **({"listing": NO_LIST} if "servers" in changed else {}) | changed
    )


def _listing(problem: Problem) -> ProblemListJson:
    return ProblemListJson(True, 0, (problem_json(problem),))


def _asked(**changed: Any) -> Facts:
    return _with(process=_process("s1", "a", **changed))


def _found(facts: Facts) -> dict[str, Result]:
    return {each.check.name: each for each in diagnose(facts, ALL) if each.findings}


def test_a_well_configured_host_passes_every_check() -> None:
    results = diagnose(_WELL, ALL)
    only_warn = {"passed-as-tcp", "published-address", "restarts"}
    of_one_datacenter = {each.name for each in ALL if not each.name.startswith("datacenters-")}
    assert {each.check.name for each in results} == of_one_datacenter - only_warn
    assert not [each for each in results if each.findings or each.skipped]
    assert exit_code(results) == 0
    assert next(lines(_WELL.process, results)) == f"Server s1: {len(results)} checks passed."


def _lookup(by_port: Answer, by_resolver: Answer) -> NameLookup:
    return NameLookup(name="n", port=8600, by_port=by_port, by_resolver=by_resolver)


_OPEN = (Listener("http", "0.0.0.0", 8500),)
_MEMBERS = _WELL.servers
assert not isinstance(_MEMBERS, Unknown)
_CERTIFICATE = _WELL.certificates[0]  # type: ignore[index]


@pytest.mark.parametrize(
    ("facts", "check", "severity", "text"),
    [
        (
            _with(process=_process("s1", "a", http=_OPEN), access=Access(mode="off")),
            "api-access",
            "problem",
            "http://0.0.0.0:8500 accepts requests from other hosts, and access control is off.",
        ),
        (_asked(http=_OPEN), "api-tls", "warning", "without TLS"),
        (
            _with(access=Access(mode="audit", denials=7)),
            "acl-enforced",
            "problem",
            "7 requests would have been refused",
        ),
        (_with(access=Access(mode="audit")), "acl-enforced", "problem", "in audit mode."),
        (
            _with(access=Access(mode="enforce", allows_by_default=True)),
            "acl-default",
            "problem",
            "The default policy is `allow`.",
        ),
        (
            _with(access=Access(mode="enforce", anonymous_writes=("key", "service"))),
            "acl-anonymous",
            "problem",
            "may change data (key, service)",
        ),
        (
            _with(
                listing=_listing(
                    Problem("subject_tokens_limit", "It has 8,000 tokens.", "Delete some.")
                )
            ),
            "login-tokens",
            "warning",
            "It has 8,000 tokens.",
        ),
        (
            _with(
                settings=SettingsFile(
                    path="f", settings=ServerSettings(data_dir="/data", bind="10.0.0.1")
                )
            ),
            "raft-access",
            "problem",
            "The Raft port 8300 on 10.0.0.1 accepts any peer.",
        ),
        (
            _with(servers=(*_MEMBERS[:2], _member(3, alive=False, contact_s=28.0))),
            "servers-alive",
            "problem",
            "Server s3 is silent for 28s.",
        ),
        (
            _with(servers=(_member(1), *_MEMBERS[1:])),
            "servers-alive",
            "problem",
            "s1 knows no leader",
        ),
        (
            _with(servers=(*_MEMBERS[:2], _member(3, overload="its event loop is late"))),
            "servers-load",
            "problem",
            "Server s3 is overloaded: its event loop is late.",
        ),
        (_with(servers=_MEMBERS[:1]), "servers-number", "warning", "has one server"),
        (
            _with(servers=(*_MEMBERS, _member(4))),
            "servers-number",
            "warning",
            "4 servers, an even number",
        ),
        (
            _with(servers=(*_MEMBERS[:2], _member(3, address="10.0.0.2:8301"))),
            "servers-hosts",
            "problem",
            "The servers s2 and s3 run on the host 10.0.0.2.",
        ),
        (
            _with(
                servers=tuple(
                    _member(n, address=f"127.0.0.{n}:8300", leader=n == 1) for n in (1, 2, 3)
                )
            ),
            "servers-hosts",
            "problem",
            "The servers s1, s2 and s3 run on this host.",
        ),
        (
            _with(others=(_process("s2", "a"), _process("s3", "c"))),
            "servers-zones",
            "warning",
            "2 of 3 servers run in zone a.",
        ),
        (
            _with(
                servers=(
                    *_MEMBERS[:2],
                    _member(3, store=StoreUsage(size_bytes=8 << 20, quota_bytes=10 << 20)),
                )
            ),
            "quota",
            "warning",
            "The store holds 8.0 MiB of its quota of 10.0 MiB (80%).",
        ),
        (
            _with(clocks=(Clock("s1", 0.0), Clock("s2", -95.0), Clock("s3", 1.0))),
            "clocks",
            "problem",
            "The clock of s2 is 1m35s behind",
        ),
        (
            _asked(feature_level=levels.NEWEST - 1),
            "feature-level",
            "warning",
            f"feature level {levels.NEWEST - 1}",
        ),
        (
            _with(others=(_process("s2", "b", version="0.1.0"), _process("s3", "c"))),
            "versions",
            "warning",
            "s2: 0.1.0",
        ),
        (
            _with(
                process=_process("s1", "a", backups=0),
                others=(_process("s2", "b", backups=0), _process("s3", "c", backups=0)),
            ),
            "backups",
            "warning",
            "No snapshot was saved in the last 9d.",
        ),
        (
            _with(settings=SettingsFile(path="f", settings=None, error="unknown setting 'joni'")),
            "settings",
            "problem",
            "unknown setting 'joni'",
        ),
        (
            _with(settings=SettingsFile(path="f", settings=_SETTINGS, warnings=("f: no effect",))),
            "settings",
            "warning",
            "f: no effect",
        ),
        (
            _with(disk=Disk(path="/data", kind="ext4", free=0.04)),
            "disk-space",
            "problem",
            "The disk of /data is nearly full: 4% free.",
        ),
        (
            _with(disk=Disk(path="/data", kind="tmpfs", free=0.9)),
            "disk-kind",
            "problem",
            "in memory",
        ),
        (
            _with(disk=Disk(path="/data", kind="nfs4", free=0.9)),
            "disk-kind",
            "problem",
            "network file system (nfs4)",
        ),
        (
            _with(disk=Disk(path="/data", kind="overlay", free=0.9)),
            "disk-kind",
            "problem",
            "layer of a container",
        ),
        (
            _with(named_files=(File(path="/etc/key", content="a key", mode=0o100644),)),
            "secret-files",
            "problem",
            "Every user of this host can read /etc/key, which holds a key.",
        ),
        (
            _with(
                named_files=(File(path="/c", content="settings", mode=0o100666, is_secret=False),)
            ),
            "secret-files",
            "problem",
            "can change /c",
        ),
        (
            _with(data_files=(File(path="/data/x", content="data", mode=0o100604),) * 500),
            "data-files",
            "problem",
            "can read /data/x",
        ),
        (
            _with(
                certificates=(msgspec.structs.replace(_CERTIFICATE, ends_s=_NOW_S + 3 * _DAY_S),)
            ),
            "certificates",
            "warning",
            "The HTTPS certificate /etc/server.pem expires on ",
        ),
        (
            _with(certificates=(msgspec.structs.replace(_CERTIFICATE, ends_s=_NOW_S - 3_600.0),)),
            "certificates",
            "problem",
            "expired on ",
        ),
        (
            _with(
                certificates=(
                    msgspec.structs.replace(_CERTIFICATE, names=frozenset({"old.example"})),
                )
            ),
            "certificates",
            "problem",
            "is for old.example",
        ),
        (
            _with(
                settings=SettingsFile(
                    path="f",
                    settings=msgspec.structs.replace(
                        _SETTINGS, http=HttpLimits(allowed_hosts=("S1", "a.svc"))
                    ),
                )
            ),
            "certificates",
            "warning",
            "is not for a.svc.",
        ),
        (
            _with(problems=(Problem("no_server", "s1 has no lease.", "Start them."),)),
            "registration",
            "problem",
            "s1 has no lease",
        ),
        (
            _with(problems=(Problem("new_kind", "It waits.", "Restart it.", warning=True),)),
            "process",
            "warning",
            "It waits.",
        ),
        (
            _with(
                process=Unknown("this agent needs a token itself"),
                problems=Unknown("this agent needs a token itself"),
                settings=SettingsFile(path="f", settings=AgentSettings(data_dir="/data")),
            ),
            "registration",
            "problem",
            "This agent has no token, and access control is on.",
        ),
        (_with(stopping_units=("/a/b.service",)), "restarts", "warning", "restart b` sends"),
        (_asked(files_max=1_024), "open-files", "warning", "may open 1024 files"),
        (_asked(files_open=60_000), "open-files", "problem", "60000 open"),
        (
            _with(names=_lookup(Answer.SILENT, Answer.SILENT)),
            "names",
            "problem",
            "DNS port 8600 of this host does not answer.",
        ),
        (
            _with(names=_lookup(Answer.MISSING, Answer.MISSING)),
            "names",
            "warning",
            "The DNS of this host does not know n.",
        ),
        (
            _with(names=_lookup(Answer.FOUND, Answer.MISSING)),
            "names",
            "warning",
            "The resolver of this host does not know n.",
        ),
    ],
)
def test_each_mistake_is_found_by_its_check_alone(
    facts: Facts, check: str, severity: str, text: str
) -> None:
    """With the severity that decides about the exit code."""
    found = _found(facts)
    also = {"api-access": {"api-tls"}}.get(check, set())
    assert set(found) - also == {check}
    first = found[check].findings[0]
    assert text in first.fact
    assert (first.code, first.warning) == (check, severity == "warning")
    assert exit_code(diagnose(facts, ALL)) == (severity == "problem")
    assert len(found[check].findings) <= 10
    for sentence in (first.fact, first.why or first.remedy):
        assert sentence[0].isprintable()
        assert sentence.endswith((".", "'joni'", "no effect."))


@pytest.mark.parametrize(
    ("facts", "untrue"),
    [
        (_asked(http=(Listener("http", "127.0.0.1", 8500),)), "api-tls"),
        (_with(access=Access(mode="off")), "api-access acl-default acl-anonymous"),
        (_with(access=Access(mode="audit")), "api-access acl-anonymous"),
        (_with(access=Access(mode="enforce", allows_by_default=True)), "api-access acl-anonymous"),
        (_with(access=Access(mode="enforce", anonymous_writes=("key",))), "api-access"),
        (
            _with(
                settings=SettingsFile(
                    path="f", settings=ServerSettings(data_dir="/data", bind="127.0.0.1")
                ),
                access=Access(mode="off"),
            ),
            "raft-access api-access",  # the process still listens as it did at its start
        ),
        (_with(settings=SettingsFile(path="f", settings=None, error="x")), "secret-files"),
        (_with(servers=(_member(1, voter=False),)), "servers-number servers-hosts"),
        (_with(others=(_process("s2", ""), _process("s3", ""))), "servers-zones"),
        (
            _with(servers=(*_MEMBERS[:2], _member(3, alive=False)), others=(_process("s2", "b"),)),
            "servers-load servers-zones versions",
        ),
    ],
)
def test_no_check_passes_for_something_that_is_off_or_unseen(facts: Facts, untrue: str) -> None:
    results = diagnose(facts, ALL)
    assert set(untrue.split()) <= {each.check.name for each in results}
    assert set(untrue.split()).isdisjoint(shape(facts.process, results)["passed"])


def test_each_check_is_in_the_hardening_list() -> None:
    """docs/operations/security.md says what to do, and names the checks of it."""
    page = (Path(__file__).parents[3] / "docs/operations/security.md").read_text()
    hardening = page.partition("## Hardening")[2].partition("## Not protected")[0]
    rows = [line.rpartition(" | ")[2] for line in hardening.splitlines() if line.startswith("| ")]
    of_hardening = {each.name for each in ALL} - {"process", "problems"}  # no settings to choose
    assert set(re.findall(r"`([a-z-]+)`", " ".join(rows))) == of_hardening


def test_unknown_facts_are_named_and_no_fault() -> None:
    """A token without rights, or a process that does not run, leaves checks out."""
    missing = Unknown("Permission denied")
    facts = _with(process=missing, access=missing, servers=missing, others=(missing,))
    results = diagnose(facts, ALL)
    assert exit_code(results) == 0
    skipped = shape(facts.process, results)["skipped"]
    assert {"api-access", "servers-alive", "clocks", "open-files"} - skipped.keys() == {"clocks"}
    text = "\n".join(lines(facts.process, results))
    assert "Permission denied" in text
    assert text.count("Permission denied") == 1


def test_a_server_that_does_not_answer_leaves_no_false_pass() -> None:
    """The checks that compare servers say which one is missing."""
    silent = Unknown("can't connect to 10.0.0.3:8500")
    facts = _with(others=(_process("s2", "b"), silent))
    skipped = shape(facts.process, diagnose(facts, ALL))["skipped"]
    assert skipped == {"servers-zones": silent.reason, "versions": silent.reason}


def test_an_agent_has_no_checks_for_servers() -> None:
    """It has no Raft port and no feature level."""
    agent = Process(node="web-1", is_server=False, files_max=65_536, version=build())
    settings = SettingsFile(path="f", settings=AgentSettings(data_dir=str(Path("/data"))))
    results = diagnose(_with(process=agent, settings=settings), ALL)
    names = {each.check.name for each in results}
    assert names.isdisjoint({"raft-access", "feature-level"})
    assert next(lines(agent, results)).startswith("Agent web-1: ")
