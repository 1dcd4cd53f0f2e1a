"""The facts that `raftreg doctor` collects from the files of a host."""

import datetime
from pathlib import Path

import pytest
import trustme

from raftreg.config import AgentSettings, ServerSettings
from raftreg_cli.doctor.facts import Disk, Unknown
from raftreg_cli.doctor.host import certificates, data_files, disk_of, named_files, settings_of


def _settings_file(directory: Path, text: str) -> Path:
    file = directory / "settings.toml"
    file.write_text(f'data_dir = "{directory / "data"}"\n{text}')
    return file


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("bootstrap_expect = 3", ServerSettings),
        ('encrypt_key_file = "key"', ServerSettings),
        ('join = ["10.0.0.1"]', AgentSettings),
    ],
)
def test_settings_tell_servers_from_agents(tmp_path: Path, text: str, kind: type) -> None:
    """By a setting that only servers have."""
    found = settings_of(_settings_file(tmp_path, text), {})
    assert type(found.settings) is kind
    assert not found.error


def test_a_server_that_joined_is_known_by_its_data(tmp_path: Path) -> None:
    """Its settings may be those of an agent."""
    (tmp_path / "data" / "raft").mkdir(parents=True)
    found = settings_of(_settings_file(tmp_path, 'join = ["10.0.0.1"]'), {})
    assert isinstance(found.settings, ServerSettings)


def test_invalid_settings_and_those_without_effect_are_reported(tmp_path: Path) -> None:
    found = settings_of(_settings_file(tmp_path, "joni = 1"), {})
    assert found.settings is None
    assert "unknown setting 'joni'" in found.error
    found = settings_of(_settings_file(tmp_path, "ui = true"), {})
    assert found.warnings == (f"{found.path}: settings without effect: ui",)


def test_the_environment_wins_over_the_file(tmp_path: Path) -> None:
    """As it does for the process."""
    found = settings_of(_settings_file(tmp_path, ""), {"RAFTREG_CLIENT": "10.0.0.9"})
    assert found.settings is not None
    assert found.settings.client == "10.0.0.9"


def test_files_have_their_permissions(tmp_path: Path) -> None:
    """A directory that nobody else may enter protects what is in it."""
    key = tmp_path / "key"
    key.write_text("secret")
    key.chmod(0o644)
    file = _settings_file(tmp_path, f'encrypt_key_file = "{key}"')
    found = named_files(settings_of(file, {}))
    assert not isinstance(found, Unknown)
    assert [(each.path, each.is_secret) for each in found] == [(str(file), False), (str(key), True)]
    assert found[1].mode & 0o777 == 0o644
    tmp_path.chmod(0o700)
    found = data_files(tmp_path)
    assert not isinstance(found, Unknown)
    assert {Path(each.path).name for each in found} == {"key", "settings.toml"}
    assert not any(each.is_reachable for each in found)


def test_settings_with_a_token_are_secret(tmp_path: Path) -> None:
    """And so are the files of tokens."""
    token = tmp_path / "token"
    token.write_text("secret")
    text = f'[acl]\nagent_token_file = "{token}"\n[acl.tokens]\ndefault = "secret"'
    found = named_files(settings_of(_settings_file(tmp_path, text), {}))
    assert not isinstance(found, Unknown)
    assert [each.is_secret for each in found] == [True, True]


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    file = _settings_file(tmp_path, 'encrypt_key_file = "/nowhere/key"')
    assert named_files(settings_of(file, {})) == Unknown(
        "can't read /nowhere/key: No such file or directory"
    )
    missing = tmp_path / "nothing"
    assert data_files(missing) == Unknown(f"can't read {missing}: No such file or directory")


def test_the_disk_of_a_new_directory_is_that_above_it(tmp_path: Path) -> None:
    """The process will create the directory at its start."""
    found = disk_of(tmp_path / "a" / "b")
    assert isinstance(found, Disk)
    assert found.path == str(tmp_path / "a" / "b")
    assert found.kind
    assert 0 <= found.free <= 1


def test_certificates_tell_their_names_and_end(tmp_path: Path) -> None:
    """And which names their peers accept."""
    ends = datetime.datetime(2035, 1, 1, tzinfo=datetime.UTC)
    issued = trustme.CA().issue_cert("Server.dc1.raftreg", "10.0.0.1", not_after=ends)
    file = tmp_path / "server.pem"
    issued.cert_chain_pems[0].write_to_path(file)
    settings = f'node = "s1"\ncert_file = "{file}"\nkey_file = "k"\nca_file = "c"'
    (found,) = certificates(settings_of(_settings_file(tmp_path, settings), {}))
    assert found.names == {"server.dc1.raftreg", "10.0.0.1"}
    assert found.needs == {"server.dc1.raftreg", "s1"}
    assert found.ends_s == ends.timestamp()
    file.write_text("no certificate")
    found = certificates(settings_of(_settings_file(tmp_path, settings), {}))
    assert isinstance(found, Unknown)
    assert found.reason.startswith(f"{file} holds no certificate")
