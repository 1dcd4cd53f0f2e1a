"""deploy/examples/pod: Kubernetes admits its pods, and raftreg accepts their settings."""

import json
import shutil

import pytest
import yaml

from raftreg.config import AgentSettings, load
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg_agent.registration.definitions import load as load_definitions
from tests.support.wheel import ROOT

EXAMPLE = ROOT / "deploy/examples/pod"
#: Values that Kubernetes fills in.
FILLED = {"RAFTREG_JOIN": "raftreg.servers.svc:8501", "RAFTREG_SERVICE": "web"}


async def test_the_pods_are_restricted_and_their_settings_agree(control_plane, namespace):
    shell = control_plane.shell
    rendered = await shell.run(f"kubectl kustomize {EXAMPLE}")
    create = f"kubectl -n {namespace} create --dry-run=server --warnings-as-errors -f -"
    await shell.run(create, rendered)
    pods = [each["spec"]["template"] for each in yaml.safe_load_all(rendered) if "spec" in each]
    assert {pod["metadata"]["labels"]["app"] for pod in pods} == {"api", "web", "report"}

    for pod in pods:
        await shell.run(f"kubectl -n {namespace} create sa {pod['spec']['serviceAccountName']}")
        body = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": pod["spec"]}
        await shell.run(create, json.dumps(body))
        agent, sidecar = pod["spec"]["initContainers"]
        assert (agent["restartPolicy"], sidecar["restartPolicy"]) == ("Always", "Always")
        settings = _settings(AgentSettings, agent)
        assert (settings.client, settings.forget_after_s) == ("127.0.0.1", 30)
        aliases = {each["hostnames"][0]: each["ip"] for each in pod["spec"].get("hostAliases", ())}
        called = _settings(SidecarSettings, sidecar).called
        assert {each.name: each.address for each in called} == aliases


def test_the_probe_uses_the_path_that_the_definition_exposes(tmp_path):
    shutil.copy(EXAMPLE / "api.json", tmp_path)
    sidecar = load_definitions(tmp_path, "pod-api-1").services["api"].sidecar.service
    (exposed,) = sidecar.proxy["Expose"]["Paths"]
    deployment, _ = yaml.safe_load_all((EXAMPLE / "api.yaml").read_text())
    probe = deployment["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]
    assert probe == {"path": exposed["Path"], "port": exposed["ListenerPort"]}


def _settings(kind, container):
    """Load the settings of a container, with the variables of the image."""
    variables = {"RAFTREG_DATA_DIR": "/var/lib/raftreg", "RAFTREG_DEFAULT_CLIENT": "0.0.0.0"}
    for each in container["env"]:
        variables[each["name"]] = each.get("value") or FILLED.get(each["name"], "")
    variables["RAFTREG_NODE"] = variables.get("RAFTREG_NODE", "").replace("$(POD)", "web-1")
    return load(kind, flags={}, env=variables, warn=pytest.fail)
