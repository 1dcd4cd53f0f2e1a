"""The example repository manages a site with a running rollout, under customers' traffic.

`laptop` has a person, who follows docs/guides/from-git.md, and the CI jobs, which share none of
that person's files but the repository. A job runs the line that `.gitlab-ci.yml` has for it.
"""

import asyncio
import json
import re
import shlex
import shutil
from pathlib import Path

import yaml

from bench.issuer import Issuer
from tests.docs.page import host_steps
from tests.hosts.cluster import INVITATION, moved, section
from tests.hosts.test_shop import Outside
from tests.support.tools import CLIENTS, find
from tests.support.waiting import until
from tests.support.wheel import ROOT

GUIDE = "docs/guides/from-git.md"
EXAMPLE = ROOT / "deploy/examples/from-git"
ISSUER = "http://127.0.0.1:8000"
SERVER = "https://10.0.0.11:8501"
#: GitLab's claims for a push to the protected branch, and the differences of other pipelines.
MAIN = {
    "project_id": "42",
    "pipeline_source": "push",
    "ref": "main",
    "ref_type": "branch",
    "ref_protected": "true",
}
MERGE_REQUEST = {"pipeline_source": "merge_request_event"}
SCHEDULE = {"pipeline_source": "schedule"}
ONLY_READ = (
    *(MERGE_REQUEST, SCHEDULE),
    *({"ref": "release"}, {"ref_type": "tag"}, {"ref_protected": "false"}),
)
TITLE = '--yes $(touch injected) `touch injected`; it\'s "größer" *'
#: Many steps, so that the rollout writes between the jobs. A busy machine causes no rollback.
ROLLOUT = (
    "raftreg rollout start api v2 --subset 'v2=Service.Meta.version == \"v2\"' --steps "
    "10/20/30/40/50/60/70/80/90 --step-min 10s --warm-up 1s --errors 10% --latency 1000%"
)
ROUTER = """
Kind = "service-router"
Name = "api"
Routes = [{Match.HTTP.Methods = ["POST"], Destination.RequestTimeout = "20s"}]
"""


class Pipelines:
    """Stands in for GitLab: signs JWTs, and runs the jobs."""

    def __init__(self, host):
        self.host = host
        self.issuer = Issuer()
        self.variables = {
            "PATH": "/usr/local/bin:/usr/bin",
            "HOME": "/nonexistent",
            "RAFTREG_HTTP_ADDR": SERVER,
            "RAFTREG_CACERT": "/srv/shared/ca.pem",
            "GITLAB_USER_LOGIN": "maintainer",
            "CI_COMMIT_SHORT_SHA": "0123abcd",
            "CI_COMMIT_TITLE": TITLE,
        }
        self._jobs = yaml.safe_load((EXAMPLE / ".gitlab-ci.yml").read_text())

    async def run(self, name, claims=None, code=0, **variables):
        """Run a job, assert its exit code, and return its output."""
        job = self._jobs[name]
        for variable, wanted in self._jobs.get(job.get("extends"), {}).get("id_tokens", {}).items():
            variables[variable] = self.issuer.sign(iss=ISSUER, **wanted, **MAIN | (claims or {}))
        words = (f"{key}={value}" for key, value in (self.variables | variables).items())
        command = ("env", "-i", *words, "sh", "-ec", "\n".join(job["script"]))
        result = await self.host.attempt(shlex.join(command))
        assert result.code == code, result.output
        return result.output

    async def merge(self):
        """Plan and apply the files; return the plan."""
        plan = await self.run("plan")
        assert "Written as revision" in await self.run("apply")
        return plan

    async def edit(self, file, old, new):
        """Replace a text in a file of the repository."""
        await self.host.run(f"grep -q '{old}' {file} && sed -i 's/{old}/{new}/' {file}")


async def set_up(cluster):
    """Make a cluster whose entries have no owner, with a site, a rollout and customers."""
    shared = cluster.rig.shared
    shutil.copy(find("terraform", CLIENTS), shared)
    shutil.copytree(CLIENTS.parent / "plugins", shared / "plugins")
    shutil.copytree(EXAMPLE, shared / "example")
    shutil.copy(Path(__file__).with_name("small_site.py"), shared)
    hosts = await asyncio.gather(*map(cluster.add, ("server-1", "host-1")))
    laptop = await cluster.add("laptop", "10.0.0.99")
    server, host = hosts
    await cluster.install(server, host, laptop)
    await cluster.run("server-1", "sudo raftreg init")
    await cluster.run("host-1", f"sudo raftreg join {INVITATION}")
    await cluster.run("server-1", "sudo raftreg invite --user ops --admin")
    await cluster.run("laptop", f"raftreg join {INVITATION}")
    shutil.copy(server.path("/etc/raftreg/ca.pem"), shared)
    await laptop.run("cp -r /srv/shared/example/. .")
    await laptop.run(
        "raftreg config write common/*-defaults.toml common/api-intentions.toml "
        "common/deny-by-default.toml production/api-resolver.toml && "
        "raftreg edge add shop.example.com web"
    )

    await host.run("sudo raftreg grant web api && sudo systemctl start raftreg-edge")
    for service, version, port in (("api", "v1", 8081), ("api", "v2", 8082), ("web", "v1", 8080)):
        name, upstream = (service, "--upstream api:9191") if service == "web" else (version, "")
        with (host.logs / f"{name}.log").open("w") as log:
            await host.start(
                f"exec raftreg run --name {service} --port {port} --check-tcp "
                f"--meta version={version} -- raftreg proxy --service {service} {upstream} "
                f"-- python3 /srv/shared/small_site.py {name} {port}",
                stdout=log,
            )
    for version in ("v1", "v2"):
        await host.until("curl -fsS -H 'Host: shop.example.com' 127.0.0.1:8480", version)
    await laptop.run(ROLLOUT)
    await host.run("cp /srv/shared/small_site.py world.py")
    customers = Outside(host)
    await customers.start("customers")
    return Pipelines(laptop), customers


async def set_up_login(cluster, ci):
    """Publish the issuer's key, and apply the Terraform file as the guide does."""
    server = cluster["server-1"]
    (folder := server.home / ".well-known").mkdir()
    (folder / "openid-configuration").write_text(json.dumps({"jwks_uri": f"{ISSUER}/keys"}))
    (server.home / "keys").write_text(json.dumps({"keys": [ci.issuer.jwk]}))
    await server.start("exec python3 -m http.server -b 127.0.0.1")
    await server.until(f"curl -fsS {ISSUER}/keys")
    terraform = (
        f"CONSUL_HTTP_TOKEN=$(raftreg token) CONSUL_HTTP_ADDR={SERVER} CHECKPOINT_DISABLE=1 "
        "CONSUL_CACERT=/srv/shared/ca.pem TF_CLI_ARGS_init=-plugin-dir=/srv/shared/plugins "
        "TF_CLI_ARGS=-no-color /srv/shared/terraform -chdir"
    )
    steps = moved(section(GUIDE, "The CI job"), {"terraform -chdir": terraform, "$ISSUER": ISSUER})
    await cluster.follow(steps)
    await ci.host.run(steps[-1].command.replace("apply -auto-approve", "plan -detailed-exitcode"))


async def only_main_may_write(ci):
    assert await ci.run("check") == "All entries are valid: 7.\n"
    plan = await ci.run("plan", MERGE_REQUEST)
    assert (plan.count("owner none -> platform"), "!" in plan) == (7, False), plan
    for claims in ONLY_READ:
        assert "denied" in await ci.run("apply", claims, code=3)
    assert "no binding rule" in await ci.run("apply", {"project_id": "43"}, code=3)
    assert "this is cluster" in await ci.run("apply", code=5, CLUSTER_ID="staging")


async def timeout_changes(ci):
    await ci.run("plan")
    await ci.edit("common/api-defaults.toml", "10s", "15s")
    assert "not the reviewed plan" in await ci.run("apply", code=5)
    assert '"10s" -> "15s"' in await ci.merge()
    history = await ci.host.run("raftreg config history service-defaults api --json")
    newest = json.loads(history)[0]
    assert newest["Author"].endswith("(reported: maintainer)")
    assert newest["Message"] == f"0123abcd {TITLE}"
    assert not (ci.host.home / "injected").exists()


async def routing_changes(ci):
    await ci.edit("production/api-resolver.toml", "3s", "4s")
    (ci.host.home / "production/api-router.toml").write_text(ROUTER)
    assert "1 to create, 1 to change, 6 unchanged" in await ci.merge()
    resolver = json.loads(await ci.host.run("raftreg config read service-resolver api"))
    assert (resolver["ConnectTimeout"], set(resolver["Subsets"])) == ("4s", {"others", "v2"})


def hash_in(plan):
    return re.search(r"Plan (\w+)\.", plan)[1]


async def drift_is_repaired(ci):
    """Return the hash of the plan whose harm a person has accepted."""
    await ci.run("drift", SCHEDULE)
    assert "will undo this change" in await ci.host.run("raftreg intention create cart api")
    assert "cart" in await ci.run("drift", SCHEDULE, code=1)
    by_hand = {"pipeline_source": "web"}
    accepted = hash_in(await ci.run("plan", by_hand))
    assert f"ACCEPT_HARM={accepted}" in await ci.run("apply", by_hand, code=9)
    await ci.run("apply", by_hand, ACCEPT_HARM=accepted)
    await ci.run("drift", SCHEDULE)
    return accepted


async def file_is_pruned(ci):
    await ci.host.run("rm production/api-router.toml")
    assert "- service-router api" in await ci.merge()
    assert (await ci.host.attempt("raftreg config read service-router api")).code == 4


async def cut_is_refused(cluster, ci, earlier_consent):
    await ci.host.run("rm common/api-intentions.toml")
    await ci.edit("common/api-defaults.toml", "15s", "5s")
    cart = 'Kind = "service-defaults"\nName = "cart"\nProtocol = "http"\n'
    (ci.host.home / "common/cart-defaults.toml").write_text(cart)
    await cluster.follow(section(GUIDE, "Read a plan"))
    plan = await ci.run("plan", MERGE_REQUEST)
    assert re.search(r"(?m)^! .*web.* api .*\d a second\) would fail", plan), plan
    assert "Nothing was changed" in await ci.run("apply", code=9, ACCEPT_HARM=earlier_consent)


async def rollout_goes_on(host):
    """Wait for the next step, unless the rollout has taken its last one."""

    async def share():
        status = await host.run("raftreg rollout status api --watch=false")
        return int(re.match(r"api: v2 has (\d+) % of the calls", status)[1])

    async def has_risen():
        return await share() >= min(before + 10, 100)

    before = await share()
    await until("the next step", has_risen, limit_s=120, poll_s=1)


async def test_no_request_fails(cluster):
    sections = list(host_steps((ROOT / GUIDE).read_text()))
    assert sections == ["Export and adopt", "Read a plan", "The CI job"]
    ci, customers = await set_up(cluster)
    await set_up_login(cluster, ci)
    await cluster.follow(section(GUIDE, "Export and adopt"))
    exported = await ci.host.run("raftreg config export again --json")
    ci.variables["CLUSTER_ID"] = json.loads(exported)["Cluster"]

    async with customers.no_request_fails("the adoption"):
        await only_main_may_write(ci)
        await ci.run("apply")
    async with customers.no_request_fails("a timeout"):
        await timeout_changes(ci)
    async with customers.no_request_fails("resolver and router"):
        await routing_changes(ci)
    async with customers.no_request_fails("drift"):
        accepted = await drift_is_repaired(ci)
    async with customers.no_request_fails("a pruned file"):
        await file_is_pruned(ci)
    async with customers.no_request_fails("a refused cut"):
        await cut_is_refused(cluster, ci, accepted)
        await rollout_goes_on(ci.host)
    assert "POST 200 v2" in customers.record("customers")[-100:]
