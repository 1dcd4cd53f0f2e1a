"""`raftreg doctor` finds the settings of a host that `raftreg init` has set up."""

import json

import pytest
from click.testing import CliRunner

from raftreg_cli.main import cli
from tests.support.ports import free_port


def test_the_settings_are_checked_unless_another_process_is_asked(tmp_path):
    """The process does not run, so only its files can be checked."""
    runner = CliRunner(env={"RAFTREG_DIR": str(tmp_path)})
    options = ["--dir", str(tmp_path), "--bind", "127.0.0.1", "--set", f"http_port={free_port()}"]
    done = runner.invoke(cli, ["init", *options])
    assert done.exit_code == 0, done.output
    found = json.loads(runner.invoke(cli, ["doctor", "--json"]).stdout)
    assert {"raft-access", "settings", "secret-files"} <= set(found["passed"]), found
    other = runner.invoke(cli, ["doctor", "--http-addr", f"127.0.0.1:{free_port()}"])
    assert "raft-access" not in other.output
    assert other.exit_code != 0


def test_definition_files_are_checked_before_a_start(tmp_path):
    """An upgrade may refuse a file that the running version has accepted."""
    check = {"id": "c", "ttl": "10m"}
    services = [{"name": name, "check": check} for name in ("m", "n")]
    (tmp_path / "web.json").write_text(json.dumps({"services": services}))
    config = tmp_path / "agent.toml"
    config.write_text(
        f'config_dir = "{tmp_path}"\ndata_dir = "{tmp_path}/data"\nhttp_port = {free_port()}\n'
        'join = ["127.0.0.1:1"]\n'
    )
    ran = CliRunner().invoke(cli, ["doctor", "--json", "--config", str(config)])
    assert ran.exit_code == 1
    assert "web.json: services[1]: the check 'c' is also in" in json.dumps(json.loads(ran.stdout))


def _findings_of_settings(config):
    ran = CliRunner().invoke(cli, ["doctor", "--json", "--config", str(config)])
    found = json.loads(ran.stdout)
    return [
        (each["severity"], each["what"])
        for each in found["findings"]
        if each["check"] == "settings"
    ]


@pytest.mark.parametrize(
    ("setting", "fact", "variable"),
    [
        ('client = "0.0.0.0"', "has no access control", "RAFTREG_ACL_OPEN=true"),
        (
            "verify_outgoing = true",
            "would have no effect",
            'RAFTREG_IGNORED_SETTINGS="verify_outgoing"',
        ),
    ],
)
def test_a_refused_start_is_a_problem_until_the_file_of_the_unit_accepts_it(
    tmp_path, setting, fact, variable
):
    """The former version has started with these settings."""
    config = tmp_path / "agent.toml"
    config.write_text(
        f'data_dir = "{tmp_path}/data"\nhttp_port = {free_port()}\n'
        f'join = ["127.0.0.1:1"]\n{setting}'
    )
    (tmp_path / "agent.env").write_text(f"# {variable}\n")
    ((severity, what),) = _findings_of_settings(config)
    assert severity == "problem"
    assert fact in what
    (tmp_path / "agent.env").write_text(f"# for the upgrade\n\n{variable}\n")
    assert "problem" not in dict(_findings_of_settings(config))
