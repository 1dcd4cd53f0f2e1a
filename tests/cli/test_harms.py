"""Each command says whether it can do harm, and does none unless that is accepted."""

import importlib
import inspect
import os
import pty
import re
import signal
import subprocess

import httpx
import pytest

from raftreg_cli.harms import harms_of
from tests.cli.conftest import START_S_MAX, command_line
from tests.cli.test_every_command import LEAVES

READING = """
    acl auth-method list, acl auth-method read, acl binding-rule list, acl binding-rule read,
    acl policy list, acl policy read, acl role list, acl role read, acl token list, acl token read,
    bridge status, bridge wait, chaos list, chaos report, completion, config diff, config history,
    config list, config read, context list, datacenter list, doctor, edge list, edge print caddy,
    edge print nginx, external list, grant list, health, history list, intention check,
    intention list, intention match, invite list, kv get, kv history, kv list, kv watch, lookup,
    members, mesh breaker test, mesh breakers, mesh proxies, mesh retries, mesh sidecars, mesh top,
    nodes, operator autopilot health, operator raft peers, rollout history, rollout status, rtt,
    services list, services show, services watch, session info, session list, snapshot inspect,
    status, tls ca status, version, why
"""
PROCESSES = """
    agent, bridge run, containers, demo, dev, edge run, envoy, kubernetes run,
    mesh forward, proxy, server
"""
UNDECLARED = {name.strip() for name in f"{READING},{PROCESSES}".split(",")}
_CUTS = "cli.config.test_cut_calls"
_REPORTS = "cli.test_write_reports"
_KEYS = "cli.kv.test_harms"
#: For each command with harms, the test of its refusal without a terminal.
REFUSALS = {
    "acl bootstrap": "cli.access.test_commands.test_a_revocation_needs_yes",
    "acl enforce": "cli.access.test_denials.test_suggested_rules_end_the_denials_of_a_token",
    "config delete": f"{_CUTS}.test_a_command_refuses_to_cut_calls_off",
    "config restore": f"{_CUTS}.test_a_former_routing_is_not_restored_without_its_instances",
    "config write": f"{_CUTS}.test_an_entry",
    "datacenter remove": "cli.datacenters.test_commands.test_join_update_and_remove",
    "datacenter resume": "cli.datacenters.test_commands.test_resume_waits_for_missing_hosts",
    "edge add": f"{_CUTS}.test_a_command_refuses_to_cut_calls_off",
    "external add": f"{_CUTS}.test_a_command_refuses_to_cut_calls_off",
    "forget": "cli.test_harms.test_a_server_is_not_forgotten",
    "history erase": f"{_KEYS}.test_an_erasure",
    "history values": f"{_KEYS}.test_an_erasure",
    "intention delete": f"{_CUTS}.test_a_command_refuses_to_cut_calls_off",
    "kv delete": f"{_KEYS}.test_all_keys_are_deleted_only_with_yes",
    "kv export": f"{_KEYS}.test_an_export_loses_no_former_one",
    "kv import": "cli.kv.test_etcd_import.test_an_import_from_etcd_that_would_lack_a_key_needs_yes",
    "maint": "cli.commands.test_this_host.test_a_needed_host_is_refused_unless_forced",
    "mesh rollback": f"{_CUTS}.test_a_former_routing_is_not_restored_without_its_instances",
    "mesh rotate-root": "cli.test_harms.test_a_script_is_refused_whatever_its_input",
    "mesh split": f"{_CUTS}.test_a_command_refuses_to_cut_calls_off",
    "operator recover": "cli.processes.test_recovered_clusters.test_what_recover_refuses",
    "rollout abort": f"{_CUTS}.test_a_former_routing_is_not_restored_without_its_instances",
    "rollout delete": "cli.config.test_beside_rollouts.test_a_deleted_rollout_leaves_nothing",
    "rollout undo": f"{_CUTS}.test_a_former_routing_is_not_restored_without_its_instances",
    "services deregister": f"{_REPORTS}.test_an_instance_of_another_host_is_removed_there",
    "snapshot restore": f"{_KEYS}.test_only_the_snapshot_of_another_cluster_needs_yes",
    "snapshot save": f"{_KEYS}.test_a_snapshot_replaces_only_an_earlier_one_of_its_cluster",
}
NEW_DOMAIN = ("mesh", "rotate-root", "--new-trust-domain")


@pytest.mark.parametrize("name", LEAVES)
def test_a_command_that_changes_something_declares_its_harms(name):
    assert (harms_of(LEAVES[name]) is None) == (name in UNDECLARED)


def test_the_lists_name_only_present_commands():
    assert LEAVES.keys() >= UNDECLARED
    assert REFUSALS.keys() == {name for name, each in LEAVES.items() if harms_of(each)}


@pytest.mark.parametrize("name", REFUSALS)
def test_a_harm_has_a_test_of_its_refusal(name):
    module, _, test = REFUSALS[name].rpartition(".")
    source = inspect.getsource(getattr(importlib.import_module(f"tests.{module}"), test))
    assert re.search(r"\b9\b", source), "the test must expect the exit code of a refusal"


@pytest.mark.parametrize("name", LEAVES)
def test_only_a_command_with_harms_offers_to_accept_them(name):
    shown = [each for each in LEAVES[name].params if "--yes" in each.opts and not each.hidden]
    assert bool(shown) == bool(harms_of(LEAVES[name]))


def trust_domain(dev):
    return httpx.get(f"http://{dev.http}/v1/connect/ca/roots").json()["TrustDomain"]


def test_a_script_is_refused_whatever_its_input(dev, raftreg):
    before = trust_domain(dev)
    ran = raftreg(*NEW_DOMAIN, "--json", stdin=b"y\n")
    assert (ran.code, ran.out, "not_confirmed" in ran.err) == (9, "", True)
    assert trust_domain(dev) == before
    assert raftreg(*NEW_DOMAIN, "--yes").code == 0
    assert trust_domain(dev) != before
    assert raftreg("mesh", "rotate-root").code == 0


@pytest.mark.parametrize(("answer", "code"), [(b"y\n", 0), (b"n\n", 9), (b"\n", 9), (None, 130)])
def test_a_person_is_asked(dev, answer, code):
    before, (person, terminal) = trust_domain(dev), pty.openpty()
    streams = {"stdin": terminal, "stdout": subprocess.DEVNULL, "stderr": terminal}
    process = subprocess.Popen(command_line(*NEW_DOMAIN), env=dev.environment(), **streams)
    os.close(terminal)
    try:
        shown = b""
        while b"Go on?" not in shown:
            shown += os.read(person, 4096)
        if answer is None:
            process.send_signal(signal.SIGINT)
        else:
            os.write(person, answer)
        assert process.wait(START_S_MAX) == code
    finally:
        process.kill()
        process.wait()
        os.close(person)
    assert b"All certificates of the mesh" in shown
    assert (trust_domain(dev) == before) == bool(code)


def test_a_server_is_not_forgotten(raftreg_here):
    ran = raftreg_here("forget", "--force", "dev-1")
    assert (ran.code, "raftreg operator raft remove dev-1" in ran.err) == (9, True)
