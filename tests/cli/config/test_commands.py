"""`raftreg config` and `raftreg intention` against a running registry."""

import json
from pathlib import Path
from typing import Any, Protocol

from tests.cli.conftest import Ran


class Raftreg(Protocol):
    """Runs a command."""

    def __call__(self, *arguments: str, stdin: bytes = ...) -> Ran:
        """Gives what it did."""
        ...


def _json(ran: Ran) -> Any:
    assert ran.code == 0, ran.err
    return json.loads(ran.out)


def test_an_entry_is_written_read_listed_and_deleted(raftreg_here: Raftreg, tmp_path: Path) -> None:
    """The entry comes from a TOML file or stdin. Errors have their exit codes."""
    file = tmp_path / "web.toml"
    file.write_text('kind = "service-defaults"\nname = "cli-web"\nprotocol = "http"\n')
    assert "Wrote service-defaults cli-web" in raftreg_here("config", "write", str(file)).out
    found = _json(raftreg_here("config", "read", "service-defaults", "cli-web"))
    assert found["Protocol"] == "http"
    splits = {"Kind": "service-splitter", "Name": "cli-web", "Splits": [{"Weight": 50}]}
    ran = raftreg_here("config", "write", "-", stdin=json.dumps(splits).encode())
    assert (ran.code, "must be 100, not 50" in ran.err) == (2, True)
    splits["Splits"] = [{"Weight": 100}]
    stdin = json.dumps(splits).encode()
    assert raftreg_here("config", "write", "-", "--cas", "0", stdin=stdin).code == 0
    assert raftreg_here("config", "write", "-", "--cas", "0", stdin=stdin).code == 5
    ran = raftreg_here("config", "delete", "service-defaults", "cli-web")
    assert (ran.code, "does not permit advanced routing" in ran.err) == (2, True)
    assert "cli-web" in raftreg_here("config", "list", "service-splitter").out
    for kind in ("service-splitter", "service-defaults"):
        assert raftreg_here("config", "delete", kind, "cli-web").code == 0
    assert raftreg_here("config", "read", "service-defaults", "cli-web").code == 4


def test_files_that_hold_no_entry(raftreg: Raftreg, tmp_path: Path) -> None:
    """The text names the file."""
    missing = raftreg("config", "write", str(tmp_path / "none.json"))
    assert (missing.code, "none.json" in missing.err) == (2, True)
    bad = tmp_path / "bad.json"
    for text in ("[]", "{"):
        bad.write_text(text)
        ran = raftreg("config", "write", str(bad))
        assert (ran.code, "bad.json" in ran.err) == (2, True)


SPLIT = {"Kind": "service-splitter", "Name": "cli-many", "Splits": [{"Weight": 100}]}


def test_a_folder_is_written_as_a_whole(raftreg_here: Raftreg, tmp_path: Path) -> None:
    """The files may be in any order. With --check nothing is written. Errors name the file."""
    folder = tmp_path / "entries"
    (folder / "web").mkdir(parents=True)
    (folder / ".hidden").mkdir()
    (folder / ".hidden" / "x.json").write_text("no JSON")
    (folder / "README").write_text("not an entry")
    (folder / "a.json").write_text(json.dumps([SPLIT]))
    defaults = folder / "web" / "z.toml"
    defaults.write_text('Kind = "service-defaults"\nName = "cli-many"\nProtocol = "tcp"\n')
    ran = raftreg_here("config", "write", str(folder))
    assert (ran.code, "a.json[0]: service-splitter" in ran.err) == (2, True), ran.err
    defaults.write_text(defaults.read_text().replace("tcp", "http"))
    ran = raftreg_here("config", "write", str(folder), "--check")
    assert ran.out.splitlines()[0] == f"+ service-splitter cli-many  {folder}/a.json[0]"
    assert raftreg_here("config", "read", "service-splitter", "cli-many").code == 4
    assert "Written as revision" in raftreg_here("config", "write", str(folder), "--as", "ann").out
    (folder / "b.yaml").write_text("Kind: x")
    ran = raftreg_here("config", "write", str(folder))
    assert (ran.code, "b.yaml: write entries as JSON, HCL or TOML" in ran.err) == (2, True)


def test_settings_without_effect_cause_warnings(raftreg_here: Raftreg) -> None:
    """Consul's files are accepted. A warning names each harmless setting without effect."""

    def warned(text: str) -> str:
        ran = raftreg_here("config", "write", "-", "--check", "--json", stdin=text.encode())
        assert ran.code == 0, ran.err
        return ran.err

    defaults = 'Kind = "service-defaults"\nName = "cli-limits"\n'
    assert "there are no gateways" in warned('Kind = "api-gateway"\nName = "cli-edge"')
    envoys = 'Kind = "proxy-defaults"\nConfig { protocol = "http" envoy_x = "1" }'
    assert warned(envoys).count("Warning") == warned(envoys).count("Config.envoy_x") == 1
    assert warned(defaults) == ""
    assert "udp is treated as tcp" in warned(defaults + 'Protocol = "udp"')
    resolver = 'Kind = "service-resolver"\nName = "cli-far"\n'
    for elsewhere in (
        'redirect { datacenter = "dc2" }',
        'failover "*" { datacenters = ["dc1", "dc2"] }',
        'failover "*" { targets { datacenter = "dc2" } }',
    ):
        text = warned(resolver + elsewhere)
        assert text.count("no datacenter dc2 is joined") == 1, text
    assert warned(resolver + 'failover "*" { datacenters = "dc1" }') == ""
    spaced = warned(resolver + 'redirect { service = "x" namespace = "eng" }')
    assert "Redirect.Namespace has no effect in raftreg: there is only one namespace" in spaced


def test_versions_are_listed_compared_and_restored(raftreg_here: Raftreg) -> None:
    """The list has the author and reason of each revision."""
    entry = {"Kind": "service-defaults", "Name": "cli-old", "Protocol": "http"}

    def write(*options: str, **fields: str) -> None:
        stdin = json.dumps({**entry, **fields}).encode()
        assert raftreg_here("config", "write", "-", *options, stdin=stdin).code == 0

    key = ("service-defaults", "cli-old")
    assert raftreg_here("config", "history", *key).code == 4
    write("--as", "ann", "-m", "für später")
    write(Protocol="grpc")
    newer, older = _json(raftreg_here("config", "history", *key, "-o", "json"))
    assert (older["Author"], older["Message"], "@" in newer["Author"]) == ("ann", "für später", 1)
    everything = raftreg_here("config", "history").out.splitlines()
    assert "cli-old" in everything[1]
    table = raftreg_here("config", "history", *key).out.splitlines()
    assert "changed Protocol" in table[1]
    assert "ann" in table[2]
    assert raftreg_here("config", "diff", *key).out == 'Protocol "http" -> "grpc"\n'
    revision = str(older["Revision"])
    assert "No difference" in raftreg_here("config", "diff", *key, revision, revision).out
    assert raftreg_here("config", "restore", *key, revision, "--cas", revision).code == 5
    assert raftreg_here("config", "restore", *key, revision).code == 0
    assert _json(raftreg_here("config", "read", *key))["Protocol"] == "http"
    assert f"(restored from {revision})" in raftreg_here("config", "history", *key).out
    assert raftreg_here("config", "restore", *key, "1").code == 4


def test_intentions_are_created_checked_listed_and_deleted(raftreg_here: Raftreg) -> None:
    """A forbidden call has the code of what is forbidden."""
    assert raftreg_here("intention", "create", "cli-a", "cli-b", "--deny").code == 0
    assert raftreg_here("intention", "check", "cli-a", "cli-b").code == 3
    assert raftreg_here("intention", "create", "cli-a", "cli-b").code == 5
    assert raftreg_here("intention", "create", "cli-a", "cli-b", "--allow", "--replace").code == 0
    assert raftreg_here("intention", "check", "cli-a", "cli-b").out == "Allowed\n"
    some = {"Name": "cli-a", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/x"}}]}
    for entry in (
        {"Kind": "service-defaults", "Name": "cli-d", "Protocol": "http"},
        {"Kind": "service-intentions", "Name": "cli-d", "Sources": [some]},
    ):
        assert raftreg_here("config", "write", "-", stdin=json.dumps(entry).encode()).code == 0
    assert "may send only some requests" in raftreg_here("intention", "check", "cli-a", "cli-d").err
    assert raftreg_here("intention", "delete", "cli-a", "cli-d").code == 0
    assert "cli-a" in raftreg_here("intention", "list").out
    rows = _json(raftreg_here("intention", "match", "cli-a", "--source", "-o", "json"))
    assert [row["DestinationName"] for row in rows] == ["cli-b"]
    assert _json(raftreg_here("intention", "match", "cli-a", "-o", "json")) == []
    assert raftreg_here("intention", "delete", "cli-a", "cli-b").code == 0
    assert raftreg_here("intention", "delete", "cli-a", "cli-b").code == 4
    assert raftreg_here("intention", "delete", "cli-a").code == 2


def test_an_intention_names_the_datacenter_of_its_source(raftreg_here: Raftreg) -> None:
    local, far = "peer:local/cli-e", "peer:north/cli-e"
    assert raftreg_here("intention", "create", "cli-e", "cli-f", "--deny").code == 0
    assert "matches no caller" in raftreg_here("intention", "create", far, "cli-f").err
    assert raftreg_here("intention", "check", "cli-e", "cli-f").code == 3
    assert "north is not joined" in raftreg_here("intention", "check", far, "cli-f").err
    assert raftreg_here("intention", "create", local, "cli-f").code == 0
    assert raftreg_here("intention", "check", "cli-e", "cli-f").code == 0
    lines = raftreg_here("intention", "match", "cli-f").out.splitlines()
    assert [line.split()[0] for line in lines[1:]] == [far, local, "cli-e"]
    for source in (far, local, "cli-e"):
        assert raftreg_here("intention", "delete", source, "cli-f").code == 0
