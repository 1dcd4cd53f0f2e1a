"""Start lines, variables and folders for Consul's image."""

import asyncio
import os
import re
import subprocess
from pathlib import Path

import pytest

from raftreg.errors import ConfigurationError
from raftreg_cli.consul_image import program
from raftreg_cli.consul_image.line import FLAGS, HOME_VARIABLE
from raftreg_cli.consul_image.translation import Start
from tests.cli.conftest import command_line
from tests.support.ports import free_port
from tests.support.waiting import eventually

SERVER = "agent -server -bootstrap-expect=1"
KEY = "c2l4dGVlbiBieXRlcyBrZXk="


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The image's folder /consul, as the working directory."""
    (tmp_path / "config").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(HOME_VARIABLE, ".")
    return tmp_path


def start(line: str, local: str = "", **env: str) -> Start:
    return program.prepare(line.split(), {HOME_VARIABLE: ".", "CONSUL_LOCAL_CONFIG": local} | env)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("agent -dev -client=0.0.0.0", "dev --client=0.0.0.0 --config-dir=config"),
        ("agent --dev -log-level WARN", "dev --client=127.0.0.1 --config-dir=config "
         "--log-level=warning"),
        ("consul agent -server -ui -bootstrap -client 10.0.0.1 -node-meta a:b:c",
         "server --bootstrap-expect=1 --client=10.0.0.1 --data-dir=./data --node-meta=a=b:c"),
        ("agent -server=false -join=b -data-dir=x -dns-port=-1",
         "agent --client=127.0.0.1 --config-dir=config --data-dir=x --dns-port=-1 --join=b"),
        ("agent -retry-join a:8301 -retry-join=b",
         "agent --client=127.0.0.1 --config-dir=config --data-dir=./data --join=a --join=b"),
    ],
)  # fmt: skip
def test_a_line_is_translated(home: Path, line: str, expected: str) -> None:
    found = start(line)
    assert (str(found), found.warnings) == (f"raftreg {expected}", [])


def test_outside_of_the_image_the_defaults_stay() -> None:
    found = program.prepare(f"{SERVER} -data-dir=d".split(), {})
    assert str(found) == "raftreg server --bootstrap-expect=1 --data-dir=d"


@pytest.mark.parametrize("flag", sorted(FLAGS))
def test_every_flag_names_a_known_setting(home: Path, flag: str) -> None:
    try:
        start(f"{SERVER} -{flag}=1")
    except ConfigurationError as error:
        assert "unknown setting" not in error.message  # noqa: PT017  # most flags raise nothing


@pytest.mark.parametrize(
    ("line", "local", "text"),
    [
        (f"{SERVER} -sever", "", "-sever is no flag"),
        (f"{SERVER} -node", "", "-node needs a value"),
        (f"{SERVER} -http-port=x", "", "-http-port needs a whole number"),
        (SERVER, '{"colour": 1}', "unknown setting 'colour' in CONSUL_LOCAL_CONFIG"),
        (SERVER, '{"ports": {"htp": 1}}', "ports.htp: raftreg has no such setting"),
        (SERVER, "[]", "must hold settings"),
        ("agent -server -retry-join=a", "", "every server needs -bootstrap-expect"),
        ("agent -dev -retry-join=a", "", "-dev joins no cluster"),
        ("agent -retry-join=provider=aws", "", "cloud auto-join"),
        (f"agent -encrypt={KEY}", "", "agents have no key"),
        (f"{SERVER} -serf-lan-allowed-cidrs=10.0.0.0/8", "", "serf_allowed_cidrs_lan"),
        (f"{SERVER} -retry-join-wan=a", "", "datacenter join"),
        (SERVER, "verify_incoming = true", "verify_incoming: agents need"),
        (SERVER, "tls { internal_rpc { verify_server_hostname = true } }", "tls.outgoing"),
        (SERVER, 'acl { down_policy = "deny" }', "acl.down_policy"),
        (SERVER, 'acl_datacenter = "dc1"', "enabled = true"),
        (SERVER, 'http_config { block_endpoints = ["/v1/kv"] }', "block_endpoints"),
        (SERVER, 'config_entries { bootstrap = [{kind = "mesh"}] }', "config write"),
        (SERVER, 'service { name = "web" }', "move them to a file in config"),
    ],
)
def test_a_start_fails_rather_than_lose_a_setting(
    home: Path, line: str, local: str, text: str
) -> None:
    with pytest.raises(ConfigurationError, match=re.escape(text)) as refusal:
        start(line, local)
    assert KEY not in refusal.value.message
    assert "--bind" not in refusal.value.message, "a line to copy would lack the setting"


@pytest.mark.parametrize(("policy", "calls"), [("deny", "deny"), ("allow", None)])
def test_a_denying_policy_also_denies_calls(home: Path, policy: str, calls: str | None) -> None:
    found = start(SERVER, f'acl {{ enabled = true, default_policy = "{policy}" }}')
    assert found.env.get("RAFTREG_DEFAULT_INTENTION_POLICY") == calls


def test_variables_of_raftreg_replace_a_setting_or_lift_it(home: Path) -> None:
    for env in {"RAFTREG_TLS_OUTGOING": "true"}, {"RAFTREG_IGNORED_SETTINGS": "encrypt"}:
        assert start(f"agent -encrypt={KEY}", **env).words[0] == "agent"


def test_local_scripts_stay_local(home: Path) -> None:
    found = start(f"{SERVER} -enable-local-script-checks")
    assert found.env == {"RAFTREG_ENABLE_LOCAL_SCRIPT_CHECKS": "True"}


def test_a_file_in_the_folder_is_held_to_the_same_rule(home: Path) -> None:
    (home / "config/tls.hcl").write_text("verify_outgoing = true")
    with pytest.raises(ConfigurationError, match="verify_outgoing: agents need"):
        start(SERVER)


def test_variables_take_effect_or_are_reported(home: Path) -> None:
    found = start(
        "agent -dev -rejoin",
        '{"acl": {"enabled": true, "tokens": {"master": "secret"}}}',
        CONSUL_CLIENT_INTERFACE="lo",
        CONSUL_HTTP_TOKEN="for commands",
        CONSUL_UI_BETA="1",
    )
    assert found.warnings == ["without effect in raftreg: rejoin_after_leave, CONSUL_UI_BETA"]
    assert found.env["RAFTREG_ACL_TOKENS_INITIAL_MANAGEMENT"] == "secret"
    assert "--client=127.0.0.1" in found.words
    assert "secret" not in str(found)
    with pytest.raises(ConfigurationError, match="CONSUL_GOSSIP_ENCRYPTION"):
        start(SERVER, CONSUL_GOSSIP_ENCRYPTION="yes")


def test_files_are_merged_and_their_directory_stays_reloadable(home: Path) -> None:
    (home / "more").mkdir()
    (home / "more/a.hcl").write_text('service { name = "web" }\nlog_level = "debug"')
    (home / "config/a.json").write_text(f'{{"server": true, "encrypt": "{KEY}", "node_name": "a"}}')
    (home / "b.json").write_text('{"bootstrap_expect": 3, "node_name": "b"}')
    found = start("agent -config-dir=more -config-file b.json -client=::", 'node_name = "c"')
    assert str(found) == (
        "raftreg server --bootstrap-expect=3 --client=:: --config-dir=more --data-dir=./data "
        "--encrypt-key-file=data/encrypt.key --node=b"
    )
    assert found.files == {Path("data/encrypt.key"): KEY}


def test_the_data_of_consul_stop_the_start(home: Path) -> None:
    (home / "data/serf").mkdir(parents=True)
    with pytest.raises(ConfigurationError, match="holds data of Consul"):
        program.own_words(f"{SERVER} -encrypt={KEY}".split())
    assert [path.name for path in (home / "data").iterdir()] == ["serf"]


@pytest.mark.parametrize("line", ["agent", "agent --join a:8080 --node=b", "agent -h", "dev"])
def test_own_lines_stay(home: Path, line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONSUL_TOKEN", "of another program")
    assert program.own_words(line.split()) == line.split()


def test_own_flags_do_not_lose_the_files_of_consul(home: Path) -> None:
    (home / "config/a.hcl").touch()
    with pytest.raises(ConfigurationError, match="Consul's flags reads the settings in config"):
        program.own_words(["server"])


def test_only_commands_with_the_same_meaning_run() -> None:
    assert program.own_words(["consul", "members", "-token=t"]) == ["members", "--token=t"]
    with pytest.raises(ConfigurationError, match="raftreg runs agent"):
        program.own_words(["consul", "leave"])


@pytest.mark.system
@pytest.mark.real_starts
async def test_the_default_command_enforces_the_access_control_of_its_variable(home: Path) -> None:
    port = free_port()
    address = f"127.0.0.1:{port}"
    local = f"""
        ports {{ http = {port}, dns = -1 }}
        addresses {{ http = "127.0.0.1" }}
        acl {{ enabled = true, default_policy = "deny", tokens {{ master = "root" }} }}
    """

    def info(*flags: str) -> subprocess.CompletedProcess[str]:
        words = command_line("consul", "info", f"-http-addr={address}", *flags)
        return subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)

    env = os.environ | {"CONSUL_LOCAL_CONFIG": local}
    with (home / "dev.log").open("w") as log:
        process = await asyncio.create_subprocess_exec(*command_line("dev"), env=env, stderr=log)
    try:
        await eventually(lambda: "leader = true" in info("-token=root").stdout)
        assert info().returncode == 3
    finally:
        process.terminate()
        await process.wait()
    assert "Warning" not in (home / "dev.log").read_text()
