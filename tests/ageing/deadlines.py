"""The deadlines that the calendar visits, and the reasons for which it leaves times out.

Each function starts something, and returns a function that tells whether it has ended. The lengths
are those of the manual. The names are patterns for the results of `durations.py`.
"""

import socket
from datetime import UTC, datetime

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from bench.issuer import RULE, Issuer
from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.access.records import hash_secret
from raftreg.runtime.clock import new_id
from raftreg.tls.authority import Pair, Role, Validity, make_certificate
from tests.ageing.durations import HOUR_S
from tests.ageing.site import DAY_S
from tests.server.mesh.test_ca_routes import _secret, _text, root_of_my_own
from tests.support.waiting import eventually

NOT_VISITED = {
    "a bound of input or of a number, a unit, or a value for never": """
        *_MAX *_MAX_S *_MIN_S *DAY_MS *._DAY_S *NEVER_* *.FOREVER_S *._NO_CONTACT_MS *._LONGEST_S
        *._END_OF_TIME_MS *.YEAR_10000_MS *._CEIL_THRESHOLD_S *.GREATEST_S *.EXPIRY_TIMEOUT_S
        *._SHORT_MS *._HOLD_LIMIT_S config.dns.max_stale_s""",
    "a date in the past, or no time": """
        *.created_ms Stamp.written_ms Header.time_ms Root.not_before *._BACKDATED
        Table.KV Table.LAST_CHANGES Table.TOMBSTONES""",
    "other name servers count it": "config.dns.soa_*",
    "the thing ends with its process": """
        *.remote_names.UNUSED_S *.denials.KEPT_S *.key_sets.KEPT_S *.tcp_idle_s
        *.calls.CONFIGURED_IDLE_S""",
    "it only selects a log line, or advice of `doctor`": """
        tls.reloading.* *.BACKUP_AFTER_S mesh.chaos.findings.* *.dates.CHECK_EVERY_S""",
    "ages of problems; see tests/sim/whole/test_missing_hosts.py": "server.catalog.away.*",
    "it ends with the agent; see tests/sim/whole/test_work_reports.py": "api.work.FORGOTTEN_S",
    "it only selects when a command asks": "commands.hosts._MAY_RETURN_S",
    "it only selects records of the history; see tests/server/problems": "*.recent.LATE_MS",
    "renewals are not stored, so a new leader must give a full term": "Session.ttl_s",
    "seconds; see tests/sim/whole/test_cluster_time.py": "Session.lock_delay_s Table.LOCK_DELAYS",
    "it needs traffic, and is in the stored record; see tests/server/rollout": """
        *.rollout.unclear_max_s *.rollout.leader.KEPT_MS""",
    "a period within one process; see tests/cli/processes/test_collector.py": "*.collector.*",
    "test_return.py waits for it": "mesh.rollout.ending.*",
    "it follows from the date and stored experiments; see tests/server/chaos": "*_between_kills_s",
    "each server counts it for its files; see tests/server/history": "core.history.ages.*",
    "a value for Invitation.expires_ms": "server.datacenters.joining.TTL_MS",
    "a value for AclToken.expires_ms": "server.snapshots.routes.CALLER_MS",
    "reported like the certificate below it": "tls.command._CA_DAYS",
}
#: Each visit checks all certificates.
VISITED = ["tls.own_certificates.*_DAYS", "*.LEAF_TTL_S", "*.leaf_ttl_s", "Root.not_after"]
DEADLINES = {}
AFTER = {"DeregisterCriticalServiceAfter": "72h"}


def deadline(after_s, names=""):
    def register(start):
        DEADLINES[start] = after_s
        VISITED.extend(names.split())
        return start

    return register


def missing(rows, key):
    async def has_ended():
        return key not in rows()

    return has_ended


def warned(site, code, remedy):
    """The deadline is a warning. It has ended when its remedy has removed it."""
    followed = []

    async def has_ended():
        problems = await site.problems(code)
        if problems and not followed:
            assert problems[0]["Warning"], problems
            followed.append(await remedy(problems[0]))
        return bool(followed) and not problems

    return has_ended


async def invitation(site, **terms):
    made = await site("PUT acl/invitations", terms)

    async def has_ended():
        rows = await site("GET acl/invitations")
        return not any(it["ID"] == made["ID"] and it["Status"] == "valid" for it in rows)

    return has_ended


@deadline(HOUR_S, "*.SERVER_TTL_S Invitation.expires_ms")
async def invitation_of_a_server(site):
    return await invitation(site, Server=True)


@deadline(DAY_S, "*.AGENT_TTL_S")
async def invitation_of_agents(site):
    return await invitation(site)


@deadline(6 * HOUR_S, "config.backup.interval_s")
async def next_backup(site):
    def scheduled():
        return {it for it in (site.directory / "backups").glob("*.snap") if "extra" not in it.name}

    async def has_ended():
        return scheduled() != first

    await eventually(scheduled)
    first = scheduled()
    return has_ended


@deadline(7 * DAY_S, "*.undo_files.KEPT_S")
async def state_before_a_restore(site):
    saved = datetime.fromtimestamp(site.clock.wall(), UTC).strftime("%Y%m%dT%H%M%SZ")
    path = site.servers[0].undo_dir / f"before-restore-000001-{saved}.snap"
    path.parent.mkdir()
    path.touch()
    return missing(lambda: set(path.parent.iterdir()), path)


async def vanish(site, node, **settings):
    async with site.running_agent(node, await site.join(node), **settings):
        return accessors_of(node)[0]


@deadline(3 * DAY_S, "*.reap_after_s Table.CRITICAL_SINCE")
async def dead_host(site):
    await vanish(site, "dead")
    return missing(lambda: site.state.catalog.nodes, "dead")


@deadline(DAY_S)
async def token_of_a_dead_host(site):
    return missing(lambda: site.state.acl.tokens, await vanish(site, "pod", forget_after_s=DAY_S))


@deadline(DAY_S, "Origin.forget_after_s")
async def token_of_a_stopped_host(site):
    accessor = await vanish(site, "stopped", forget_after_s=DAY_S)
    await site("PUT catalog/deregister", {"Node": "stopped"})
    return missing(lambda: site.state.acl.tokens, accessor)


@deadline(7 * DAY_S, "*.DORMANT_AFTER_MS")
async def token_of_an_absent_host_at_agents(site):
    await site.join("unstarted")
    return missing(lambda: site.agent.view.acl.tokens, accessors_of("unstarted")[0])


@deadline(30 * DAY_S, "Table.ABSENT_SINCE")
async def absent_hosts(site):
    return warned(site, "hosts_absent", site.follow_remedy)


@deadline(3 * DAY_S)
async def critical_instance(site):
    service = {"Name": "failing", "Check": {"TTL": "1s"} | AFTER}
    await site("PUT agent/service/register", service, at=site.restarted_agent.http_address)
    return missing(lambda: {*site.state.catalog.service_names()}, "failing")


async def external(site, name, definition, meta=()):
    node = {
        "Node": name,
        "Address": "127.0.0.1",
        "NodeMeta": {"external-node": "true", **dict(meta)},
    }
    check = {"Name": name, "ServiceID": name, "Status": "critical", "Definition": definition}
    await site("PUT catalog/register", node | {"Service": {"Service": name}, "Check": check})
    return missing(lambda: {*site.state.catalog.service_names()}, name)


def failing_probe(site):
    unanswered = site.stack.enter_context(socket.socket())
    unanswered.bind(("127.0.0.1", 0))
    return {"TCP": f"127.0.0.1:{unanswered.getsockname()[1]}", "Interval": "1s"}


@deadline(3 * DAY_S)
async def external_instance_with_a_ttl(site):
    return await external(site, "silent", {"TTL": "1s"} | AFTER)


@deadline(3 * DAY_S)
async def external_instance_with_a_probe(site):
    return await external(site, "refusing", failing_probe(site) | AFTER)


@deadline(3 * DAY_S)
async def external_host(site):
    return await external(site, "unreachable", failing_probe(site), {"external-probe": "true"})


@deadline(3 * DAY_S, "Table.KV_DEADLINES")
async def key(site):
    await site("PUT kv/key?ttl=72h")
    return missing(lambda: site.state.kv.rows, "key")


async def login(site, name, **method):
    issuer = Issuer()
    await site("PUT acl/auth-method", issuer.method() | {"Name": name} | method)
    await site("PUT acl/binding-rule", RULE | {"AuthMethod": name})
    token = await site("POST acl/login", issuer.login() | {"AuthMethod": name})
    return missing(lambda: site.state.acl.tokens, token["AccessorID"])


@deadline(DAY_S, "AuthMethod.token_ttl_ms AclToken.expires_ms")
async def expiring_token(site):
    return await login(site, "expiring", MaxTokenTTL="24h")


@deadline(30 * DAY_S, "*.login_idle_s *.RECORD_EVERY_MS Table.LOGIN_USES")
async def idle_token(site):
    return await login(site, "idle")


async def person(site, name, **terms):
    secret_hash = hash_secret(await site.join(None, User=name, **terms))
    await eventually(lambda: site.state.acl.token_with(secret_hash))
    return missing(lambda: site.state.acl.tokens, site.state.acl.token_with(secret_hash).accessor)


@deadline(30 * DAY_S, "PersonTerms.ttl_ms")
async def token_of_a_person(site):
    return await person(site, "guest", TokenTTLSeconds=30 * DAY_S)


@deadline(90 * DAY_S, "*.problems.UNUSED_MS PersonTerms.used_ms")
async def unused_token_of_a_person(site):
    await person(site, "absent")
    return warned(site, "person_token_unused", site.follow_remedy)


@deadline(DAY_S, "FormerSecret.until_ms")
async def former_secret(site):
    accessor = (await site("PUT acl/token", {}))["AccessorID"]
    await site(f"PUT acl/token/{accessor}/rotate", {"SecretID": new_id(), "GraceSeconds": DAY_S})
    return missing(
        lambda: {it.accessor for it in site.state.acl.tokens.values() if it.former}, accessor
    )


@deadline(6 * DAY_S, "Root.rotated_out_ms Root.trusted_until")
async def replaced_root(site):
    await site("GET connect/ca/roots")
    old, secret = site.state.connect.active, ec.generate_private_key(ec.SECP256R1())
    like = replace(old, not_after=site.clock.wall() + 365 * DAY_S)
    root = root_of_my_own(secret, like).sign(secret, hashes.SHA256())
    config = {"RootCert": _text(root), "PrivateKey": _secret(secret)}
    await site("PUT connect/ca/configuration", {"Config": config})
    return missing(lambda: [it.id for it in site.state.connect.roots], old.id)


@deadline(335 * DAY_S, "*.NOTICE_S")
async def imported_root(site):
    return warned(site, "mesh_root_expiry", site.follow_remedy)


def write_raft_certificate(directory, clock, days):
    """Write a certificate as `tls cert create` does, and return the settings that use it."""
    ca, path = directory / "raft-ca.pem", directory / "by-hand.pem"
    authority = Pair(ca.read_bytes(), (directory / "raft-ca-key.pem").read_bytes())
    validity = Validity(datetime.fromtimestamp(clock.wall(), UTC), days)
    pair = make_certificate(authority, Role.SERVER, ("server.dc1.raftreg",), validity)
    path.write_bytes(pair.certificate + pair.key)
    path.chmod(0o600)
    return {"ca_file": str(ca), "cert_file": str(path), "key_file": str(path)}


@deadline(335 * DAY_S, "tls.command._CERTIFICATE_DAYS")
async def raft_certificate_made_by_hand(site):
    async def remedy(problem):
        write_raft_certificate(site.directory, site.clock, 20 * 365)
        next(it for it in site.servers if it.settings.node == problem["Host"]).reload()

    return warned(site, "certificate_expiry", remedy)


#: The calendar goes on to the end of the active root.
VISITED += ["*.ROOT_TTL_S", "*.root_ttl_s"]
