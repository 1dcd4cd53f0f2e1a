"""The tables in docs/reference/limits.md have the values of the code."""

import re
from importlib import import_module
from pathlib import Path

from raftreg.config import HttpLimits

PAGE = Path(__file__).parents[2] / "docs/reference/limits.md"
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
HTTP = HttpLimits()
#: The constants of each row with a number, in order. A name without a module has the one before.
ROWS = [
    "config.processes.QUOTA_BYTES_DEFAULT",
    "core.snapshots.staging.RESTORE_BYTES_MAX",
    "raft.entries.COMMAND_BYTES_MAX",
    "raft.proposals.WAITING_MAX WAITING_BYTES_MAX",
    "http.fastpath.listener.REQUEST_LINE_BYTES_MAX FIELD_BYTES_MAX",
    "body_bytes_max",
    "schema.json.VALUES_MAX",
    "DEPTH_MAX",
    "http.params.QUERY_FIELDS_MAX",
    "watchers_max remote.forwarding.forwarder.WATCHES_MAX",
    "http.overload.admission.WAITING_MAX http.fastpath.handshakes.WAITING_MAX",
    "server.expiry.renewals.WAITING_MAX",
    "server.view.feed.RING_ROWS_MAX RING_BYTES_MAX",
    "server.view.catch_up.COPIES_MAX",
    "server.view.stream.UNSENT_BYTES_MAX",
    "runtime.slices.JOB_S_MAX JOBS_MAX",
    "http.reads.rendered.BODY_BYTES_MAX remote.forwarding.forwarder.ANSWER_BYTES_MAX",
    "http.reads.deltas.ROW_BYTES_MAX",
    "http.reads.service_pages.PAGE_SIZE_MAX",
    "dns.collect.REVERSE_NAMES_MAX dns.lookup.REVERSE_INSTANCES_MAX",
    "schema.filter.EXPRESSION_CHARS_MAX MATCHES_MAX DEPTH_MAX",
    "REQUEST_MATCHES_MAX",
    "core.patterns.INSTRUCTIONS_MAX ENTRY_INSTRUCTIONS_MAX",
    "STEPS_MAX",
    "model.KV_KEY_BYTES_MAX KV_VALUE_BYTES_MAX",
    "core.txn.OPERATIONS_MAX ANSWER_BYTES_MAX",
    "cli.kv.bulk.FILE_BYTES_MAX",
    "server.migration.routes.COPIES_MAX",
    "model.NAME_BYTES_MAX",
    "META_PAIRS_MAX META_KEY_CHARS_MAX META_VALUE_CHARS_MAX",
    "core.limits.row_limits.TAGS_MAX TAGGED_ADDRESSES_MAX",
    "FIELD_BYTES_MAX",
    "MESH_BYTES_MAX",
    "core.limits.rules.NODE_INSTANCES_MAX NODE_CHECKS_MAX",
    "OWN_CHECKS_MAX",
    "core.limits.row_limits.WRITTEN_ROWS_MAX",
    "core.limits.rules.SESSIONS_MAX NODE_SESSIONS_MAX core.limits.row_limits.SESSION_CHECKS_MAX",
    "core.limits.rules.NODE_LOCKS_MAX",
    "core.events.EVENT_PAYLOAD_BYTES_MAX EVENT_NAME_BYTES_MAX EVENT_FILTER_BYTES_MAX",
    "EVENTS_MAX",
    "core.prepared_queries.operations.QUERIES_MAX "
    "server.prepared_queries.json.BODY_BYTES_MAX LIST_ITEMS_MAX",
    "core.config.entries.ENTRIES_MAX schema.config.body.ENTRY_BYTES_MAX "
    "core.config.entries.OPERATIONS_MAX",
    "schema.config.files.FILE_BYTES_MAX",
    "core.config.entry_writes.STEPS_MAX",
    "core.config.chain.NODES_MAX core.config.chain_graph.SPLITS_MAX",
    "core.config.entry_history.FORMER_MAX BYTES_MAX",
    "core.limits.rules.SOURCES_MAX INTENTIONS_BYTES_MAX",
    "server.config.caller_tokens.TOKEN_NAMES_MAX",
    "server.history.routes.PAGE_RECORDS_MAX",
    "core.history.row_diff.VALUE_CHARS_MAX RECORD_CHARS_MAX",
    "server.history.recorder.QUERIES_MAX QUERY_S server.history.routes.BLOCKING_MAX",
    "server.history.past.ROWS_MAX BYTES_MAX",
    "server.history.why_routes.REMOVED_MAX",
    "cli.history.hops.INSTANCES_MAX",
    "mesh.types.UPSTREAMS_MAX",
    "mesh.stats.report.PROXY_REPORT_BYTES_MAX",
    "server.mesh.call_records.WAITING_MAX WAITING_BYTES_MAX",
    "mesh.stats.report_pace.ROUTINE_PER_S URGENT_PER_S",
    "mesh.stats.path_calls.WATCHED_MAX mesh.stats.slow_calls.PATHS_MAX",
    "mesh.stats.path_calls.PROXY_ROWS_MAX PATH_ROWS_MAX mesh.stats.slow_calls.RECORDS_MAX",
    "mesh.stats.history.SERVICES_MAX",
    "server.rollout.json.ROLLOUTS_MAX server.chaos.leader.EXPERIMENTS_MAX",
    "core.drains.DRAINS_MAX REASON_CHARS_MAX",
    "core.access.writes.TOKENS_MAX POLICIES_MAX ROLES_MAX",
    "core.access.rules.RULES_BYTES_MAX server.access.bodies.LINKS_MAX",
    "schema.access.joining.GRACE_S_MAX",
    "core.access.rule_limits.TOKEN_RULES_CHARS_MAX",
    "core.access.invitation_writes.INVITATIONS_MAX "
    "schema.access.joining.ADDRESSES_MAX SERVICES_MAX",
    "RIGHTS_MAX",
    "core.access.host_writes.GRANTS_MAX schema.access.joining.SERVICES_MAX",
    "server.access.recent_counts.REFUSALS_MAX",
    "http.access.denials.GROUPS_MAX",
    "core.login.writes.METHODS_MAX METHOD_RULES_MAX server.login.configs.ITEMS_MAX "
    "server.access.bodies.DESCRIPTION_CHARS_MAX",
    "server.login.jwts.JWT_BYTES_MAX server.login.json.META_BYTES_MAX",
    "core.login.writes.LOGIN_TOKENS_MAX SUBJECT_TOKENS_MAX server.login.routes.REPEATS_MAX",
    "server.login.issuer_client.RESPONSE_BYTES_MAX FETCH_S WAITING_MAX "
    "server.login.token_reviews.REVIEWS_MAX",
    "raft.dedup.PROPOSERS_MAX OWNER_RESULTS_MAX",
    "LARGE_BYTES_MAX",
    "raft.cluster.membership.SERVERS_MAX",
    "core.datacenters.records.DATACENTERS_MAX ADDRESSES_MAX",
    "server.datacenters.forwarding.IN_FLIGHT_MAX RESPONSE_BYTES_MAX BUFFERED_BYTES_MAX",
    "core.datacenters.rights.RULES_MAX PACKED_BYTES_MAX",
    "server.datacenters.guests.REQUESTS_MAX STREAMS_MAX",
    "agent.datacenters.remote_names.NAMES_MAX BYTES_MAX",
    "server.datacenters.packed_names.ROWS_BYTES_MAX agent.mesh.remote_endpoints.ENDPOINTS_MAX",
]


def constants():
    module = None
    for row in ROWS:
        values = []
        for path, _, name in (each.rpartition(".") for each in row.split()):
            if path:
                module = import_module(
                    re.sub(r"^raftreg\.(agent|cli)\b", r"raftreg_\1", f"raftreg.{path}")
                )
            values.append(getattr(module if name.isupper() else HTTP, name))
        yield values


def test_each_number_of_the_table_is_that_of_its_constant():
    refusals = PAGE.read_text().partition("## Caches")[0]
    rows = [line.split("|") for line in refusals.splitlines() if line.startswith("| ")]
    stated = {
        what: [int(number.replace(",", "")) * UNITS[unit] for number, unit in found]
        for _, what, limit, *_ in rows
        if (found := re.findall(r"(\d[\d,]*) ?(\w*)", limit))
    }
    assert stated == dict(zip(stated, constants(), strict=True))
