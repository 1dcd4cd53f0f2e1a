"""Lives of all kinds of things: each creates things under a name, and deletes them after a block.

A life deletes only what a user has made. Hosts, sessions and keys with a TTL are left to expire.
"""

import asyncio
import re
from contextlib import aclosing, asynccontextmanager

import dns.asyncquery
import dns.message

from bench.issuer import RULE
from raftreg.client.api import RegistryClient
from raftreg.runtime.clock import new_id
from raftreg.schema.access.joining import parse_word
from tests.cli.containers.engine import described
from tests.cli.kubernetes.objects import SYNC, pod, service, slice_
from tests.server.access_rig import MANAGEMENT
from tests.support.waiting import eventually

LIVES = []


def life(function):
    LIVES.append(asynccontextmanager(function))
    return function


async def first(watch):
    async with aclosing(watch):
        await anext(watch)


@life
async def keys(site, _, name):
    await site(f"PUT kv/{name}/expiring?ttl=1h", name)
    await site("PUT txn", [{"KV": {"Verb": "set", "Key": name}}])
    session = await site("PUT session/create", {"Name": name, "TTL": "1h", "Behavior": "delete"})
    await site(f"PUT kv/{name}/held?acquire={session['ID']}")
    await site(f"PUT session/renew/{session['ID']}")
    async with site.client.lock(f"{name}/locks/one"), site.client.semaphore(f"{name}/locks/n", 2):
        await first(site.client.kv.watch(name))
        await first(site.client.kv.watch_deltas(name))
        yield
    async with RegistryClient(site.addresses[2:], token=MANAGEMENT) as command:
        await command.kv.delete(name)
        await command.kv.delete_tree(f"{name}/locks/")
    await site(f"DELETE history/values/{name}")
    await site(f"DELETE history/catalog?service={name}")


@life
async def instances(site, programs, name):
    url = f"http://127.0.0.1:{programs.port}/{name}"
    checks = [{"TTL": "1m"}, {"HTTP": url, "Interval": "5s"}, {"AliasService": name}]
    definition = {"Name": f"{name}-job", "Port": programs.port, "Tags": [name], "Checks": checks}
    check = {"Name": name, "Definition": {"HTTP": url, "Interval": "5s"}}
    node = {"Node": f"{name}-db", "Address": "127.0.0.1", "NodeMeta": {"external-node": "true"}}
    await site(
        "PUT catalog/register", node | {"Service": {"Service": f"{name}-db"}, "Check": check}
    )
    query = await site("POST query", {"Name": name, "Service": {"Service": name}})
    await site(f"PUT event/fire/{name}")
    async with site.client.registered(definition):
        await site(f"PUT agent/service/maintenance/{name}-job?enable=true&reason={name}")
        await first(site.client.health.watch_deltas(f"{name}-job"))
        yield
    await site(f"DELETE query/{query['ID']}")
    await site("PUT catalog/deregister", {"Node": node["Node"]})


@life
async def tokens(site, programs, name):
    rules = f'key_prefix "{name}" {{ policy = "write" }}'
    policy = await site("PUT acl/policy", {"Name": name, "Rules": rules})
    role = await site("PUT acl/role", {"Name": name, "Policies": [{"Name": name}]})
    token = {"Description": name, "Roles": [{"Name": name}]}
    lasting = await site("PUT acl/token", token)
    await site(f"PUT acl/token/{lasting['AccessorID']}/rotate", {"SecretID": new_id()})
    expiring = await site("PUT acl/token", token | {"ExpirationTTL": "1h"})
    await site("PUT acl/auth-method", programs.issuer.method() | {"Name": name})
    rule = await site("PUT acl/binding-rule", RULE | {"AuthMethod": name})
    login = await site("POST acl/login", programs.issuer.login(job=name, sub=name), token="")
    for at in site.addresses:
        await site("POST acl/login", programs.issuer.login() | {"AuthMethod": name}, at=at)
        await site.ask("POST acl/login", {"AuthMethod": name, "BearerToken": name}, at=at)
        for secret in (name, *(each["SecretID"] for each in (lasting, expiring, login))):
            await site.ask(f"GET health/service/{name}?stale", at=at, token=secret)
            assert (await site.ask(f"PUT kv/other/{name}", at=at, token=secret))[0] == 403
    yield
    await site(f"DELETE acl/binding-rule/{rule['ID']}")
    await site(f"DELETE acl/auth-method/{name}")
    await site(f"DELETE acl/token/{lasting['AccessorID']}")
    await site(f"DELETE acl/role/{role['ID']}")
    await site(f"DELETE acl/policy/{policy['ID']}")


async def join(site, terms, node):
    """Use a new invitation, and return it with the new token."""
    made, token = await site("PUT acl/invitations", terms, at=site.addresses[1]), new_id()
    body = {"Secret": parse_word(made["Invitation"]).secret.hex(), "Node": node, "Token": token}
    await site("PUT acl/join", body, at=site.addresses[2], token="")
    return made, token


@life
async def hosts(site, _, name):
    _, person = await join(site, {"User": name}, None)
    invitation, _ = await join(site, {}, f"{name}-unstarted")
    await site(f"DELETE acl/invitations/{invitation['ID']}")
    _, token = await join(site, {}, name)
    grant = {"User": name, "Services": [name], "Token": new_id()}
    await site(f"PUT acl/hosts/{name}/grants", grant, token=token)
    async with site.running_agent(name, token, forget_after_s=3600) as agent:
        failing = {"Name": f"{name}-failing", "Check": {"TTL": "1m"}}
        await site("PUT agent/service/register", failing, at=agent.http_address, token=token)
        place = {"Vec": [0.0] * 8, "Error": 1.0, "Adjustment": 0.0, "Height": 1e-5}
        await site("PUT coordinate/update", {"Node": name, "Coord": place})
        yield
        if name.endswith("0"):
            await agent.local.leave()
    await site(f"DELETE acl/hosts/{name}-unstarted")
    await site("DELETE acl/join", token=person)


@life
async def releases(site, programs, name):
    defaults = {"Kind": "service-defaults", "Name": name, "Raftreg": {"Chaos": {"Enabled": True}}}
    await site("PUT config", defaults)
    pairs = (f"source=web&destination={name}", f"source={name}&destination=web")
    for pair in pairs:
        await site(f"PUT connect/intentions/exact?{pair}", {"Action": "allow"})
    instances = {name: name, "api": f"{name}-api"}  # a new service, and a release of a lasting one
    for of, instance in instances.items():
        definition = {"Name": of, "ID": instance, "Port": programs.port, "Meta": {"v": name}}
        await site("PUT agent/service/register", definition)
    await site(f"PUT mesh/rollouts/{name}", {"New": "v2", "Filter": f'Service.Meta.v == "{name}"'})
    await site(f"PUT mesh/rollouts/{name}/promote?full")
    async with programs.sidecar(name) as own:
        await programs.until_served(name)
        await programs.until_served("web", own)
        for host in (name, "api", f"{name}-missing"):
            for path in (name, f"{name}/failing"):
                await programs.call(f"http://{host}/{path}")
                await programs.call_by_client(f"http://{host}/{path}")
        for kind in ("clusters", "listeners"):
            node = {"cluster": name, "metadata": {"instance": name, "upstreams": ["api:9191"]}}
            await site(f"POST /v3/discovery:{kind}", {"node": node})
        yield
    for instance in instances.values():
        await site(f"PUT agent/service/deregister/{instance}")
    for pair in pairs:
        await site(f"DELETE connect/intentions/exact?{pair}")
    await site(f"DELETE config/service-defaults/{name}")


@life
async def containers(site, programs, name):
    box, pods = f"{name}-box", f"{name}-pods"
    objects = service(SYNC, pods), slice_(pod("10.0.0.1"), name=pods, of=pods)
    programs.engine.run(described(box, SERVICE_NAME=box, SERVICE_CHECK_TCP="false"))
    for each in objects:
        programs.kubernetes.events[type(each)].put_nowait((each.key, each))

    async def listed():
        return sum(each.startswith((box, pods)) for each in await site("GET catalog/services")) > 1

    await eventually(listed)
    yield
    programs.engine.change(box, "die", Status="exited")
    del programs.engine.containers[box]
    for each in objects:
        programs.kubernetes.events[type(each)].put_nowait((each.key, None))


async def look_up(site, paths, name):
    """Ask each process for a name, by DNS and by each of these paths of the HTTP API."""
    watches = (f"/v1/{it}/{name}?stale&index=999999&wait=1s" for it in ("kv", "health/service"))
    filtered = f'/v1/health/service/api?stale&tag={name}&filter=Service.ID matches "{name}"'
    for path in (*paths, *watches, filtered):
        request = "GET " + re.sub(r"{\w+}", name, path)
        await asyncio.gather(*(site.ask(request, at=at, Referer=name) for at in site.addresses))
    for process in (site.agent, *site.servers):
        for kind in ("service", "api.service", "node", "query", "connect"):
            query = dns.message.make_query(f"{name}.{kind}.consul", "SRV")
            await dns.asyncquery.udp(query, "127.0.0.1", 10, process.settings.dns_port)
