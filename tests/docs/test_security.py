"""Each actor of the threat model in docs/operations/security.md has tests, and they exist."""

import re

from tests.support.wheel import ROOT

#: The tests of each actor, as files or functions below `tests/`.
TESTS = {
    "A host that reaches the HTTP port": (
        "config/test_protections.py",
        "server/access/test_without_a_token.py",
        "server/access/test_enforce_at_bootstrap.py",
        "server/access/rights/test_early_refusal.py",
        "server/test_long_responses.py",
    ),
    "A host that reaches the Raft port": (
        "e2e/test_processes.py::test_a_server_with_another_key_stays_out",
        "raft/network/test_transport_tls.py"
        "::test_a_certificate_of_another_authority_or_role_is_refused",
        "raft/network/test_rotation.py",
        "e2e/test_changing_keys.py",
    ),
    "A host between two others": (
        "e2e/test_https.py",
        "raft/network/test_transport_tls.py::test_messages_travel_over_tls_1_3",
        "raft/network/test_security.py::test_a_sealed_frame_with_any_bit_changed_is_refused",
        "dataplane/http/test_mutual_tls.py",
    ),
    "A web page in a browser": (
        "server/test_http_conventions.py::test_web_pages_of_other_sites_are_refused",
    ),
    "Any user of a joined host": (
        "core/access/test_invitations.py"
        "::test_a_host_changes_only_itself_and_its_programs_change_nothing",
    ),
    "A host that reaches `metrics_port`": (
        "agent/metrics/test_listener.py",
        "hosts/test_monitoring.py",
    ),
    "A service in the mesh": (
        "dataplane/http/test_inbound.py::test_identity",
        "dataplane/test_certificates.py::test_strangers_are_not_let_in",
        "e2e/test_sidecars.py::test_intentions_certificates_and_garbage",
    ),
    "Somebody with the key of a former CA": (
        "cli/setup/test_rotation.py"
        "::test_an_agent_follows_and_then_refuses_a_server_with_the_old_key",
    ),
    "A program with a service's token": (
        "server/access/rights/test_properties.py",
        "server/access/rights/test_rows.py",
        "agent/access/test_row_permissions.py",
        "agent/mesh/test_permissions.py",
        "agent/mesh/test_report_permissions.py",
        "server/catalog/test_large_tag_memory.py",
        "server/test_request_ids.py",
    ),
    "A user with a grant": (
        "core/access/test_grants.py",
        "cli/setup/test_grant.py",
    ),
    "An invited person": (
        "cli/setup/test_person.py",
        "cli/setup/test_rotation.py::test_a_host_gets_no_key_and_unusable_files_are_refused",
    ),
    "Root on a host with an agent": ("server/access/test_agent_rights.py",),
    "Root on a joined host": (
        "core/access/test_grants.py::test_a_host_has_the_keys_of_its_services_and_its_own_sessions",
        "core/access/test_grants.py::test_a_host_from_an_earlier_invitation_gains_no_right",
        "core/access/test_invitations.py::test_an_invitation_narrows_the_services_of_its_hosts",
        "cli/setup/test_join.py::test_an_agent_cant_become_a_server_or_act_for_another_host",
    ),
    "Somebody with an invitation": (
        "cli/setup/test_join.py",
        "core/access/test_invitations.py",
    ),
    "Somebody with a JWT": (
        "server/login/test_routes.py",
        "server/login/test_binding.py",
        "server/login/test_issuers.py",
    ),
    "Somebody who may annotate a Service in Kubernetes": (
        "kubernetes/test_registrar.py::test_mistakes_are_logged_once_and_stop_nothing_else",
        "cli/kubernetes/test_export_plan.py",
    ),
    "The author of a container's image": (
        "cli/containers/test_instances.py"
        "::test_a_mistake_names_no_value_and_leaves_other_ports_alone",
        "cli/containers/test_plan.py::test_a_label_replaces_no_other_instance",
    ),
    "A joined datacenter": (
        "server/datacenters/test_forwarding.py",
        "server/datacenters/test_joining.py",
        "core/datacenters/test_catalog.py",
        "hosts/test_datacenters.py",
    ),
    "Root on a server, or somebody with a backup": ("e2e/test_secrets_on_disk.py",),
}


def test_each_actor_of_the_threat_model_has_tests_that_exist() -> None:
    """A new actor needs tests, and a test that is renamed or deleted has to be replaced here."""
    page = (ROOT / "docs/operations/security.md").read_text()
    section = page.partition("\n## Who can do what\n")[2].partition("\n## ")[0]
    assert re.findall(r"^- (?:\*\*(.+?)\*\*)?", section, re.MULTILINE) == list(TESTS)
    for who, named in TESTS.items():
        assert named, who
        for each in named:
            path, _, name = each.partition("::")
            source = (ROOT / "tests" / path).read_text()
            assert (f"def {name}(" if name else "def test_") in source, each
