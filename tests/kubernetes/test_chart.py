"""The Helm chart at a real API server, and its commands at a real server. No pod runs here."""

import base64
import json
import re
import shlex
import subprocess
import sys
import tomllib
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from raftreg import config
from raftreg.config import ServerSettings
from raftreg_cli.main import cli
from tests.cli.test_documented_commands import parse
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Programs
from tests.support.tools import KUBERNETES, find
from tests.support.wheel import ROOT

CHART = ROOT / "deploy" / "helm"
IMAGE_VARIABLES = dict(
    re.findall(
        r"^ +(RAFTREG_\w+)=(\S+)", (ROOT / "deploy/docker/Dockerfile").read_text(), re.MULTILINE
    )
)
RAFTREG = (sys.executable, "-m", "raftreg_cli.main")
EVERYTHING = {
    "servers": 5,
    "secret": "keys",
    "tlsSecret": "certificate",
    "imagePullSecrets": [{"name": "pull"}],
    "storage": {"size": "1Gi", "className": "fast"},
    "service": {"type": "NodePort", "nodePort": 30501, "annotations": {"a": "b"}},
    "dns": {"clusterIP": "10.96.0.53"},
    "registrar": {"cluster": "prod", "all": True, "namespaces": ["default"]},
    "resources": {"limits": {"memory": "1Gi"}},
    "podAnnotations": {"a": "b"},
    "priorityClassName": "system-cluster-critical",
    "extraVolumes": [{"name": "entries", "configMap": {"name": "entries"}}],
    "extraVolumeMounts": [{"name": "entries", "mountPath": "/entries"}],
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "config": {"datacenter": "east", "dns": {"domain": "corp"}},
}


def helm(*arguments, **values):
    command = (find("helm", KUBERNETES), *arguments, CHART, "--values", "-")
    text = json.dumps({"image": "raftreg:1", **values})
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


def render(**values):
    """Return the objects of the release `raftreg` by kind; of several, the last one."""
    done = helm("template", "raftreg", **values)
    assert done.returncode == 0, done.stderr
    return {each["kind"]: each for each in yaml.safe_load_all(done.stdout) if each}


def pod(workload):
    return workload["spec"]["template"]["spec"]


def environment(workload, address="10.244.0.7"):
    """Return the variables of the pod raftreg-0, as the kubelet sets them."""
    fields = {"metadata.name": "raftreg-0", "status.podIP": address}
    return {
        each["name"]: each["value"].replace("$(RAFTREG_NODE)", "raftreg-0")
        if "value" in each
        else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        for each in pod(workload)["containers"][0]["env"]
    }


def mounted(workload):
    """Return the items of Secrets that a pod gets, as "SECRET/KEY"."""
    (volume,) = (each for each in pod(workload)["volumes"] if each["name"] == "secrets")
    secrets = [source["secret"] for source in volume["projected"]["sources"]]
    return {f"{each['name']}/{item['key']}" for each in secrets for item in each["items"]}


def settings(objects, directory, address="10.244.0.7"):
    """Load the settings of raftreg-0, and assert that there is no warning."""
    env, warnings = IMAGE_VARIABLES | environment(objects["StatefulSet"], address), []
    file = directory / Path(env["RAFTREG_CONFIG"]).name
    file.write_text(objects["ConfigMap"]["data"][file.name])
    loaded = config.load(ServerSettings, flags={}, env=env, file=file, warn=warnings.append)
    assert warnings == []
    return loaded


def raftreg(*arguments, env=None):
    return CliRunner().invoke(cli, arguments, env=env)


def test_the_chart_passes_lint_and_has_the_version_of_the_project():
    done = helm("lint", "--strict")
    assert done.returncode == 0, done.stdout
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["version"] == project["version"]


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"servers": 0}, "servers"),
        ({"servers": 4}, "servers"),
        ({"replicas": 3}, "replicas"),
        ({"registrar": {"namespace": "a"}}, "namespace"),
        ({"registrar": {"cluster": "Prod 1"}}, "cluster"),
        ({"externalServers": ["http://a:8500"]}, "externalServers"),
        ({"config": {"bootstrap_expect": 1}}, "config.bootstrap_expect"),
        ({"config": {"restore": "a.snap"}}, "config.restore"),
        ({"config": {"acl": None}}, "acl"),
        ({"config": {"acl": {"enforce": None}}}, "enforce"),
        ({"config": {"advertise_addr": "10.0.0.1"}}, "config.advertise_addr"),
        ({"config": {"domain": "corp"}}, "config.dns.domain"),
        ({"config": {"dns.domain": "corp"}}, "dns.domain"),
        ({"registrar": {"cluster": None}}, "cluster"),
        ({"image": ""}, "set image"),
    ],
)
def test_a_wrong_value_is_refused_by_its_name(values, named):
    done = helm("template", "raftreg", **values)
    assert done.returncode != 0
    assert named in done.stderr


@pytest.mark.parametrize(
    ("address", "url"),
    [("10.244.0.7", "https://10.244.0.7:8501"), ("fd00::7", "https://[fd00::7]:8501")],
)
def test_a_server_is_closed_by_default_and_announces_its_pod(address, url, tmp_path):
    loaded = settings(render(), tmp_path, address)
    assert (loaded.node, loaded.public_https, loaded.bootstrap_expect) == ("raftreg-0", url, 3)
    assert loaded.acl.enforce
    assert loaded.raft_is_protected
    assert loaded.http_hosts == ("127.0.0.1",)


def test_config_passes_settings_of_any_type(tmp_path):
    given = {
        "quota_bytes": 2**31,
        "log_format": "text",
        "acl": {"enforce": False, "open": True},
        "backup": {"dir": ""},
        "http": {"allowed_hosts": ["registry.example"]},
    }
    loaded = settings(render(config=given), tmp_path)
    assert (loaded.quota_bytes, loaded.log_format, loaded.backup.dir) == (2**31, "text", "")
    assert (loaded.acl.enabled, loaded.acl.enforce) == (True, False)
    assert {"registry.example", "raftreg.default.svc"} <= set(loaded.http.allowed_hosts)


def test_annotations_may_be_left_empty():
    assert render(podAnnotations=None, service={"annotations": None}) == render()


def test_settings_restart_the_servers_and_their_number_does_not():
    three, five, other = render(), render(servers=5), render(config={"log_level": "debug"})
    assert render() == three
    templates = [each["StatefulSet"]["spec"]["template"] for each in (three, five, other)]
    assert templates[0] == templates[1] != templates[2]
    files = five["ConfigMap"]["data"]
    assert {name: json.loads(text)["bootstrap_expect"] for name, text in files.items()} == {
        f"raftreg-{number}.json": 5 for number in range(5)
    }


def test_clients_get_no_key_and_verify_the_certificate_of_the_servers(tmp_path):
    own = render()
    assert mounted(own["Deployment"]) == {"raftreg/ca.pem", "raftreg/registrar-token"}
    assert not [item for item in mounted(own["Job"]) if "key" in item]
    given = render(**EVERYTHING)
    assert mounted(given["Deployment"]) == {"certificate/ca.crt", "keys/registrar-token"}
    loaded = settings(given, tmp_path)
    assert f"certificate/{Path(loaded.tls.key_file).name}" in mounted(given["StatefulSet"])
    assert environment(given["Deployment"])["RAFTREG_TLS_SERVER_NAME"] == loaded.server_name
    for kind in ("StatefulSet", "Deployment", "Job"):
        parse(pod(given[kind])["containers"][0]["args"])


def test_external_servers_leave_only_the_registrar():
    objects = render(externalServers=["10.0.0.11:8501", "[fd00::12]:8501"])
    assert set(objects) == {"Deployment", "ServiceAccount", "ClusterRole", "ClusterRoleBinding"}
    addresses = environment(objects["Deployment"])["RAFTREG_HTTP_ADDR"]
    assert addresses == "https://10.0.0.11:8501,https://[fd00::12]:8501"


async def test_pods_are_admitted_and_an_upgrade_replaces_the_job(control_plane, namespace):
    shell, release = control_plane.shell, "1.a-name-that-is-as-long-as-helm-allows-for-a-release"
    options = f"-n {namespace} {release} {CHART} --set image=raftreg:1"
    await shell.run(f"helm install {options}")
    for component, count in (("server", 3), ("registrar", 2), ("setup", 1)):
        pods = f"kubectl get pods -n {namespace} -l app.kubernetes.io/component={component}"
        await shell.until(f"{pods} -o name | wc -l", str(count))
    jobs = f"kubectl get jobs -n {namespace} -o name"
    (first,) = (await shell.run(jobs)).split()
    await shell.run(f"helm upgrade {options} --set image=raftreg:2")
    (second,) = (await shell.run(jobs)).split()
    assert second != first
    await shell.run(f"helm uninstall -n {namespace} {release}")


async def test_all_values_apply_without_helm_and_narrow_the_registrar(control_plane, namespace):
    shell, kubectl = control_plane.shell, f"kubectl -n {namespace}"
    for image in ("raftreg:1", "raftreg:2"):
        text = helm("template", "raftreg", "-n", namespace, **EVERYTHING, image=image).stdout
        await shell.run("kubectl apply --warnings-as-errors -f -", text)
    account = f"system:serviceaccount:{namespace}:raftreg-registrar"
    may = f"kubectl auth can-i --as {account} create endpointslices -n"
    await shell.until(f"{may} default", "yes")
    assert (await shell.attempt(f"{may} kube-system")).output == "no\n"
    await shell.until(f"{kubectl} get pod raftreg-4")
    await shell.run("kubectl delete --wait=false -f -", text)


async def test_a_second_secret_does_not_replace_the_first(control_plane, namespace):
    shell, kubectl = control_plane.shell, f"kubectl -n {namespace}"
    first, second = (raftreg("kubernetes", "secret").stdout for _ in range(2))
    await shell.run(f"{kubectl} create -f -", first)
    for verb in ("create", "apply", "replace"):
        assert (await shell.attempt(f"{kubectl} {verb} -f -", second)).code != 0
    stored = json.loads(await shell.run(f"{kubectl} get secret raftreg -o json"))
    assert stored["data"] == yaml.safe_load(first)["data"]


class Pods:
    """The server and the Job of the chart as processes, with their files below a directory."""

    def __init__(self, directory, address):
        self.directory, self.address = directory, address
        listeners = dict.fromkeys(("client", "https_listen", "dns_listen"), address)
        self.objects = render(servers=1, config={**listeners, "join": []})
        data = json.loads(raftreg("kubernetes", "secret", "--json").stdout)["data"]
        self.items = {key: base64.b64decode(value).decode() for key, value in data.items()}
        files = self.objects["ConfigMap"]["data"]
        for folder, texts in (("run/raftreg", self.items), ("etc/raftreg", files)):
            (directory / folder).mkdir(parents=True)
            for name, text in texts.items():
                (directory / folder / name).write_text(self.moved(text))

    def moved(self, text):
        """Replace the paths and the Service of a pod in a text."""
        for path in ("/run/raftreg", "/etc/raftreg", "/var/lib/raftreg"):
            text = text.replace(path, f"{self.directory}{path}")
        return text.replace("https://raftreg:", f"https://{self.address}:")

    def environment(self, kind):
        """Return the variables of the pod of a workload."""
        variables = environment(self.objects[kind], self.address)
        return {name: self.moved(value) for name, value in variables.items()}

    def setup(self, *options):
        """Run the command of the Job, with further options."""
        arguments = map(self.moved, pod(self.objects["Job"])["containers"][0]["args"])
        return raftreg(*arguments, "--json", *options, env=self.environment("Job"))


@pytest.fixture
def pods(tmp_path):
    """A server with the chart's settings, which has only just been started."""
    programs = Programs(tmp_path)
    with closing(AddressBlock()) as block:
        made = Pods(tmp_path, f"{block.network()}.1")
        programs.start("server", (*RAFTREG, "server"), env=made.environment("StatefulSet"))
        yield made
        programs.stop_all()


def test_setup_waits_for_the_server_and_creates_only_what_is_missing(pods, tmp_path):
    def statuses(*options):
        ran = pods.setup(*options)
        assert ran.exit_code == 0, ran.output
        return [token["status"] for token in json.loads(ran.stdout)]

    def run(command, token="management-token"):
        env = pods.environment("Job") | {"RAFTREG_HTTP_TOKEN": pods.items[token]}
        return raftreg(*shlex.split(command), env=env)

    assert statuses() == ["created", "created"]
    write_lock = "kv put raftreg/kubernetes/lock/k8s-default x"
    assert run(write_lock, "registrar-token").exit_code == 0
    assert run(write_lock, "dns-token").exit_code == 3
    assert "consul" in run("services list", "dns-token").stdout

    narrowed = run("""acl policy update k8s-default --rules 'node_prefix "" { policy = "read" }'""")
    assert narrowed.exit_code == 0, narrowed.output
    assert statuses() == ["exists", "exists"]
    assert run(write_lock, "registrar-token").exit_code == 3

    shared = pods.setup("--cluster=prod")
    assert shared.exit_code == 5
    assert "registrar of the Kubernetes cluster default" in shared.stderr
    assert pods.items["registrar-token"] not in shared.output
    new = tmp_path / "new-token"
    assert statuses("--cluster=prod", f"--registrar-token-file={new}") == ["exists", "created"]
    assert new.stat().st_mode & 0o777 == 0o600

    for content, error in (("", "is empty"), ("password", "UUID")):
        new.write_text(content)
        assert error in pods.setup(f"--registrar-token-file={new}").stderr
    assert pods.setup(pods.moved("--token-file=/run/raftreg/dns-token")).exit_code == 3
