"""The choice among the contexts of a user, with files but without a cluster."""

import json
import subprocess
import sys

import pytest
from click.testing import CliRunner

from raftreg.client.access import client_file, contexts
from raftreg.client.access.defaults import find_target
from raftreg.client.access.remedies import token_remedy
from raftreg.client.access.tokens import successor_of
from raftreg.client.tls import TlsOptions
from raftreg_cli.main import cli
from raftreg_cli.supervise.environment import program_environment
from tests.client.access.test_one_registry import (
    AGENT,
    ANY,
    DEV,
    SERVERS,
    WITH_AGENT,
    dev,
    host,
    person,
    refusal,
    used,
    write,
)

__all__ = ["host", "person"]
STAGING = "https://127.0.0.1:3"


@pytest.fixture(autouse=True)
def staging(person):
    """A second context, beside the files that 0.5 wrote."""
    write(person / "contexts/staging", STAGING, "token", ca="S")
    (person / "contexts/staging/token").write_text("of staging")
    return person / "contexts/staging"


def run(line, code=0):
    contexts.stored.cache_clear()  # as in a new process
    ran = CliRunner().invoke(cli, line.split())
    assert ran.exit_code == code, ran.output
    return ran


def listed():
    return {row["name"]: row["current"] for row in json.loads(run("context --json").stdout)}


def test_the_files_of_the_former_version_are_the_default_and_stay_as_they_are(person, monkeypatch):
    before = (person / "client.toml").read_text()
    assert listed() == {"dc1": "default", "staging": "", "dev": ""}
    assert "clients of 0.5 still use" in run("context use staging").stderr
    assert listed() == {"dc1": "", "staging": "selection", "dev": ""}
    assert used(ANY) == {(STAGING, "of staging")}
    assert (person / "client.toml").read_text() == before
    monkeypatch.setenv("RAFTREG_DIR", str(person))
    assert used(ANY) == {(SERVERS, "token")}
    assert listed()["dc1"] == "RAFTREG_DIR"


def test_files_of_a_datacenter_called_dev_do_not_hide_dev(person):
    write(person, SERVERS, "token", datacenter="dev")
    assert listed() == {"default": "default", "staging": "", "dev": ""}


def test_the_variable_wins_over_the_selection(monkeypatch):
    monkeypatch.setenv("RAFTREG_CONTEXT", "staging")
    assert "RAFTREG_CONTEXT=staging wins" in run("context use dev").stderr
    assert used(ANY) == {(STAGING, "of staging")}
    assert "needs an agent" in refusal(WITH_AGENT)
    assert listed()["staging"] == "RAFTREG_CONTEXT"


@pytest.mark.parametrize("name", ["prod", "Staging", "../contexts/staging", "host", "."])
def test_an_unknown_name_is_never_a_fallback(name, monkeypatch):
    assert "staging, dc1, dev" in run(f"context use {name}", 2).stderr
    monkeypatch.setenv("RAFTREG_CONTEXT", name)
    assert "staging, dc1, dev" in refusal([*ANY, *WITH_AGENT, lambda: find_target(SERVERS)])
    assert "no context" in run("context").stderr


@pytest.mark.parametrize("other", ["RAFTREG_DIR", "RAFTREG_HTTP_ADDR", "CONSUL_HTTP_ADDR"])
def test_two_variables_that_differ_are_refused(other, monkeypatch):
    monkeypatch.setenv("RAFTREG_CONTEXT", "staging")
    monkeypatch.setenv(other, SERVERS)
    assert other in refusal(ANY + WITH_AGENT)
    for line in ("kv put a 1", "token"):
        assert "unset one" in run(line, 2).stderr
    explicit = find_target(STAGING, TlsOptions(ca_file="own.pem"), "own", is_local=True)
    assert (explicit.addresses, explicit.token()) == ([STAGING], "own")


def test_variables_for_other_tools_may_repeat_the_context(staging, monkeypatch):
    monkeypatch.setenv("RAFTREG_CONTEXT", "staging")
    monkeypatch.setenv("CONSUL_HTTP_ADDR", STAGING)
    monkeypatch.setenv("CONSUL_CACERT", str(staging / "ca.pem"))
    monkeypatch.setenv("CONSUL_TLS_SERVER_NAME", "server.dc1.consul")
    assert run("token").stdout == "of staging\n"


def test_an_address_variable_wins_over_the_selection_and_gets_no_token(monkeypatch):
    run("context use staging")
    monkeypatch.setenv("CONSUL_HTTP_ADDR", DEV)
    assert used(ANY + WITH_AGENT) == {(DEV, "")}
    assert not any(listed().values())
    assert "CONSUL_HTTP_ADDR=127.0.0.1:8500 wins" in run("context").stderr


def test_dev_has_no_token_and_a_joined_host_has_a_name(host):
    write(host, AGENT, "host-token", ca="B")
    run("context use dev")
    assert used(ANY + WITH_AGENT) == {(DEV, "")}
    assert [find_target(each, is_command=True).token() for each in (SERVERS, AGENT)] == ["", ""]
    assert "can't be left" in run("leave", 2).stderr
    run("context use host")
    assert used(ANY + WITH_AGENT) == {(AGENT, "host-token")}
    run("context use staging")
    assert "RAFTREG_CONTEXT=host" in refusal(WITH_AGENT)


def test_dev_is_not_a_name_for_the_agent_of_a_joined_host(host):
    write(host, DEV, "host-token")
    assert "no context 'dev'" in run("context use dev", 2).stderr


@pytest.mark.system
def test_a_selection_settles_the_choice_beside_dev():
    with dev():
        assert "raftreg context use dc1" in refusal(ANY)
        run("context use dc1")
        assert used(ANY) == {(SERVERS, "token")}
        assert "needs an agent" in refusal(WITH_AGENT)


@pytest.mark.system
def test_later_clients_of_a_program_ignore_a_new_selection():
    assert used(ANY) == {(SERVERS, "token")}
    subprocess.run([sys.executable, "-m", "raftreg_cli.main", "context", "use", "dev"], check=True)
    assert (client_file.user_directory() / "context").read_text() == "dev\n"
    assert used(ANY) == {(SERVERS, "token")}
    assert "needs an agent" in refusal(WITH_AGENT)


def test_the_programs_of_a_command_keep_its_context(person, staging):
    assert program_environment(None)["RAFTREG_CONTEXT"] == "dc1"
    (staging / "client.toml").unlink()
    assert "RAFTREG_CONTEXT" not in program_environment(None)
    run("context use dev")
    assert program_environment(None)["RAFTREG_CONTEXT"] == "dev"
    (person / "context").write_text("dc1")
    assert program_environment(None)["RAFTREG_CONTEXT"] == "dev"
    assert "RAFTREG_CONTEXT" not in program_environment({"CONSUL_HTTP_ADDR": AGENT})


def test_the_directory_of_the_user_leads_a_program_to_one_context(person, monkeypatch):
    (person / "client.toml").unlink()
    run("context use staging")
    monkeypatch.setenv("RAFTREG_DIR", str(person))
    assert used(ANY) == {(STAGING, "of staging")}
    (person / "client.toml").unlink()
    (person / "client.toml").symlink_to("contexts/dev/client.toml")
    assert used(ANY) == {(STAGING, "of staging")}


def test_a_shell_completes_the_names():
    words = {"COMP_WORDS": "raftreg context use st", "COMP_CWORD": "3"}
    env = words | {"_RAFTREG_COMPLETE": "bash_complete"}
    assert CliRunner().invoke(cli, env=env, prog_name="raftreg").stdout == "plain,staging\n"


def test_an_empty_variable_does_not_choose_the_selection(monkeypatch):
    monkeypatch.setenv("RAFTREG_CONTEXT", "")
    assert "no context ''" in refusal([*ANY, *WITH_AGENT])


def test_leave_refuses_beside_the_address_of_another_cluster(staging, monkeypatch):
    run("context use staging")
    monkeypatch.setenv("RAFTREG_HTTP_ADDR", "127.0.0.1:9")
    assert "another cluster than context staging" in run("leave --force", 2).stderr


def test_an_interrupted_rotation_is_named_and_stops_leave(staging):
    run("context use staging")
    successor_of(staging / "token").write_text("new")
    assert "token rotate" in token_remedy("ACL not found", find_target().file)
    assert "interrupted" in run("leave", 5).stderr
