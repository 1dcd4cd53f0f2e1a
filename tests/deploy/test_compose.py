"""The container files: Compose's own verdict, and that they agree with the program."""

import re
import shutil
import subprocess
import zipfile
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftreg.config import AgentSettings, ServerSettings, env_name, load
from raftreg.config.sources import Sources
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError
from tests.support.tools import find
from tests.support.wheel import python

ROOT = Path(__file__).parents[2]
DOCKER = ROOT / "deploy" / "docker"
COMPOSE = DOCKER / "compose.yaml"
IMAGE_ENV = {"RAFTREG_DATA_DIR": "/var/lib/raftreg"}


def services() -> dict[str, dict[str, Any]]:
    """The services of the compose file, anchors and merges resolved."""
    parsed: dict[str, dict[str, dict[str, Any]]] = yaml.safe_load(COMPOSE.read_text())
    return parsed["services"]


def test_three_servers_expect_each_other() -> None:
    """Three servers and three agents, all given the same list of servers to join."""
    found = services()
    servers = {name for name in found if name.startswith("server-")}
    assert servers == {"server-1", "server-2", "server-3"}
    assert {name for name in found if name.startswith("agent-")} == {
        "agent-1",
        "agent-2",
        "agent-3",
    }
    for service in found.values():
        assert set(service["environment"]["RAFTREG_JOIN"].split(",")) == servers
    assert {found[name]["environment"]["RAFTREG_BOOTSTRAP_EXPECT"] for name in servers} == {"3"}


def test_the_environment_is_one_that_raftreg_accepts() -> None:
    """Each container's variables load as the settings of its process; none is misspelt."""
    for name, service in services().items():
        kind = ServerSettings if service["command"][0] == "server" else AgentSettings
        environment = IMAGE_ENV | service["environment"]
        settings = load(kind, flags={"node": service["command"][2]}, env=environment)
        assert settings.node == name == service["hostname"]
        known = set(map(env_name, Sources(kind, print).known))
        assert set(environment) <= known


def test_every_container_is_locked_down() -> None:
    """Read-only, without capabilities or a way to more rights, and published on loopback only."""
    for service in services().values():
        assert service["read_only"] is True
        assert service["cap_drop"] == ["ALL"]
        assert service["security_opt"] == ["no-new-privileges:true"]
        assert all(port.startswith("127.0.0.1:") for port in service.get("ports", []))


def test_the_image_runs_as_nobody_special_from_hashed_requirements() -> None:
    """The image installs only hashed packages, runs unprivileged, and opens no sidecar."""
    text = (DOCKER / "Dockerfile").read_text()
    installs = re.findall(r"pip install (.+?)(?: \\|\n)", text)
    assert all("--require-hashes" in one or "--no-deps" in one for one in installs)
    assert len(installs) == 3
    final = text[text.rindex("FROM ") :]
    assert "\nUSER 8300:8300\n" in final
    assert "\nHEALTHCHECK " in final
    variables = dict(re.findall(r"(RAFTREG_\w+)=(\S+)", final))
    with pytest.raises(ConfigurationError, match=r"0\.0\.0\.0:8500 has no access control"):
        load(ServerSettings, flags={"advertise": "10.0.0.1"}, env=variables)
    assert load(SidecarSettings, flags={}, env=variables).client == "127.0.0.1"


def test_any_user_with_group_0_can_write_to_the_volumes_of_the_image() -> None:
    """OpenShift and `docker run --user UID` start the image as such a user."""
    text = (DOCKER / "Dockerfile").read_text()
    writable = re.findall(r"install -d -o raftreg -g root -m 0770 (\S+)", text)
    assert writable == re.findall(r"^VOLUME (\S+)", text, re.M) != []


def test_the_wheel_builds_from_the_files_that_the_dockerfile_copies(tmp_path: Path) -> None:
    """The ignore file lets exactly these files through."""
    lines = re.findall(r"^COPY (?!--from)(.+) \S+$", (DOCKER / "Dockerfile").read_text(), re.M)
    sources = {source for line in lines for source in line.split()}
    allowed = re.findall(r"^!(.+)$", (DOCKER / "Dockerfile.dockerignore").read_text(), re.M)
    assert sources == set(allowed)
    for source in sources:
        (tmp_path / source).parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ROOT / source).is_dir() else shutil.copy)(
            ROOT / source, tmp_path / source
        )
    python("-m", "hatchling", "build", "--target", "wheel", cwd=tmp_path)
    (wheel,) = tmp_path.glob("dist/*.whl")
    with zipfile.ZipFile(wheel) as built:
        assert "raftreg_cli/deploy/config/server.toml" in built.namelist()


def test_compose_accepts_the_file() -> None:
    """`docker-compose config` reads the file as it is, and refuses a misspelt key."""
    options = ["-f", "-", "--project-directory", str(DOCKER), "config", "--quiet"]
    good = COMPOSE.read_text()
    for text, accepted in ((good, True), (good.replace("read_only:", "readonly:"), False)):
        done = subprocess.run(
            [find("docker-compose"), *options],
            input=text,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert (done.returncode == 0) is accepted, done.stderr
