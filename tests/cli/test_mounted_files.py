"""Commands write a file that is mounted by itself, as by `docker run -v FILE:FILE`."""

import subprocess
from pathlib import Path

import pytest

from tests.cli.conftest import Dev, command_line
from tests.support.tools import find, unable

pytestmark = pytest.mark.system

#: Mounts the folder $1 with the options $2, and the host's file into it. Then runs the command.
_CONTAINER = (
    'mount --bind "$1" "$1" && mount -o "remount,bind,$2" "$1" && '
    'mount --bind host.conf "$1/app.conf" && shift 2 && exec "$@"'
)


@pytest.mark.parametrize("folder_is", ["rw", "ro"])
def test_a_mounted_file_is_written(dev: Dev, tmp_path: Path, folder_is: str) -> None:
    unshare = [find("unshare"), "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        unable("namespaces are not permitted")
    folder, scratch, host = tmp_path / "etc of app", tmp_path / "tmp", tmp_path / "host.conf"
    folder.mkdir()
    scratch.mkdir()
    (target := folder / "app.conf").touch()
    host.write_text("a longer text than the new one\n")
    (tmp_path / "app.j2").write_text("short\n")

    def run(*arguments: str) -> None:
        inside = ["sh", "-c", _CONTAINER, "sh", folder, folder_is, "env", f"TMPDIR={scratch}"]
        command = command_line(*arguments, "--http-addr", dev.http)
        subprocess.run([*unshare, *inside, *command], cwd=tmp_path, check=True)

    run("template", "--once", "--template", f"app.j2:{target}:touch reloaded")
    assert host.read_text() == "short\n"
    assert (tmp_path / "reloaded").exists()
    host.write_text("")
    run("snapshot", "save", str(target))
    run("snapshot", "save", str(target), "--yes")
    subprocess.run(command_line("snapshot", "inspect", str(host)), check=True)
    assert [*folder.iterdir(), *scratch.iterdir()] == [target]
