"""`promtool` shows that each alert fires for its fault, and only then."""

import json
import subprocess

import yaml

from tests.support.tools import find
from tests.support.wheel import ROOT

FOLDER = ROOT / "deploy/examples/prometheus"
RULES = yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"][0]["rules"]
SERVER = 'up{job="raftreg", process="server"}'
CALLS = 'raftreg_mesh_requests_total{{direction="outbound", destination="api", code="{}"}}'.format
INSTANCES = 'raftreg_service_instances{{service="{}", status="{}"}}'.format
#: Alert, series, and its values each minute: healthy, and with the fault.
FAULTS = (
    ("Problem", 'raftreg_problems{code="a", severity="problem"}', "_", "1"),
    ("Warning", 'raftreg_problems{code="a", severity="warning"}', "_", "1"),
    ("InstanceSlow", 'raftreg_problems{code="instance_slow", severity="warning"}', "_", "1"),
    ("ServerDown", SERVER, "1", "0"),
    ("NoServerScraped", SERVER, "1", "_"),
    ("NoLeader", "raftreg_raft_leader_known", "1", "0"),
    ("AgentDown", 'up{job="raftreg", process="agent"}', "1", "0"),
    ("HostCutOff", "raftreg_agent_lease_held", "1", "0"),
    ("HostCutOff", "raftreg_agent_synced", "1", "0"),
    ("HostCutOff", "raftreg_agent_view_age_seconds", "5", "60"),
    ("SlowDisk", 'raftreg_raft_fsync_seconds_bucket{le="0.05"}', "0+95", "0+80"),
    ("Overloaded", "raftreg_overloaded", "0", "1"),
    ("Overloaded", "raftreg_expiry_delay_seconds", "0", "120"),
    ("StoreNearlyFull", "raftreg_store_bytes", "79", "81"),
    ("BackupFailing", "raftreg_backup_failing", "0", "1"),
    ("CertificateExpiring", "raftreg_raft_certificate_left_seconds", "2000000", "1000000"),
    ("CertificateExpiring", "raftreg_https_certificate_left_seconds", "2000000", "1000000"),
    ("CertificateExpiring", "raftreg_connect_root_left_seconds", "2000000", "1000000"),
    ("ServiceDown", INSTANCES("db", "passing"), "1", "0"),
    ("CallsFailing", CALLS(503), "0+1", "0+10"),
    ("CallsFailing", CALLS("failed"), "0+1", "0+10"),
)
HEALTHY = {series: good for _, series, good, _ in FAULTS} | {
    'raftreg_raft_fsync_seconds_bucket{le="1"}': "0+100",
    'raftreg_raft_fsync_seconds_bucket{le="+Inf"}': "0+100",
    "raftreg_store_quota_bytes": "100",
    INSTANCES("db", "critical"): "1",
    INSTANCES("old", "critical"): "0",
    INSTANCES("old", "maintenance"): "1",
    CALLS(200): "0+100",
}


def promtool(*arguments):
    done = subprocess.run(
        [find("promtool"), *arguments], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def case(values, *alerts):
    query = 'count by (alertname) (ALERTS{alertstate="firing"})'
    firing = [{"labels": f'{{alertname="Raftreg{name}"}}', "value": 1} for name in alerts]
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{v}x30"} for name, v in values.items()],
        "promql_expr_test": [
            {"expr": query, "eval_time": "0m", "exp_samples": []},
            {"expr": query, "eval_time": "25m", "exp_samples": firing},
        ],
    }


def test_each_fault_raises_exactly_its_alert(tmp_path):
    assert {f"Raftreg{fault[0]}" for fault in FAULTS} == {rule["alert"] for rule in RULES}
    tests = [
        case(HEALTHY),
        *(case(HEALTHY | {series: bad}, name) for name, series, _, bad in FAULTS),
    ]
    file = tmp_path / "tests.json"
    file.write_text(json.dumps({"rule_files": [str(FOLDER / "alerts.yml")], "tests": tests}))
    promtool("check", "config", FOLDER / "prometheus.yml")
    promtool("test", "rules", file)


def test_each_alert_links_to_its_remedy():
    for rule in RULES:
        page, _, anchor = rule["annotations"]["runbook_url"].partition("#")
        assert anchor == rule["alert"].lower()
        assert f"\n### {rule['alert']}\n" in (ROOT / page).read_text()
