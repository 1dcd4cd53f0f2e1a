# Each runbook_url is a path in raftreg's repository: put the address of your copy before it.

groups:
  - name: raftreg
    rules:
      - alert: RaftregProblem
        expr: max by (code) (raftreg_problems{severity="problem"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has the problem {{ $labels.code }}: see `raftreg status`."
          runbook_url: docs/operations/monitoring.md#raftregproblem

      - alert: RaftregWarning
        expr: max by (code) (raftreg_problems{severity="warning", code!="instance_slow"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster warns of {{ $labels.code }}: see `raftreg status`."
          runbook_url: docs/operations/monitoring.md#raftregwarning

      - alert: RaftregServerDown
        # The leader excuses a drained server for 15 minutes.
        expr: >-
          max_over_time(up{job="raftreg", process="server"}[15m]) == 0
          and up offset 15m
          or up{job="raftreg", process="server"} == 0
          unless on () (raftreg_problems{code=""} unless on () raftreg_problems{code="server_silent"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.instance }} does not answer."
          runbook_url: docs/operations/monitoring.md#raftregserverdown

      - alert: RaftregNoLeader
        expr: raftreg_raft_leader_known == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.instance }} knows no leader."
          runbook_url: docs/operations/monitoring.md#raftregnoleader

      - alert: RaftregAgentDown
        expr: up{job="raftreg", process="agent"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent of {{ $labels.instance }} does not answer."
          runbook_url: docs/operations/monitoring.md#raftregagentdown

      - alert: RaftregHostCutOff
        expr: >-
          raftreg_agent_lease_held == 0 or raftreg_agent_synced == 0 or raftreg_agent_view_age_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not in sync with the registry."
          runbook_url: docs/operations/monitoring.md#raftreghostcutoff

      - alert: RaftregSlowDisk
        expr: histogram_quantile(0.9, rate(raftreg_raft_fsync_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} syncs its log slowly."
          runbook_url: docs/operations/monitoring.md#raftregslowdisk

      - alert: RaftregOverloaded
        expr: avg_over_time(raftreg_overloaded[5m]) > 0.5 or raftreg_expiry_delay_seconds > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.instance }} is overloaded, or many hosts are silent."
          runbook_url: docs/operations/monitoring.md#raftregoverloaded

      - alert: RaftregStoreNearlyFull
        expr: raftreg_store_bytes / (raftreg_store_quota_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store on {{ $labels.instance }} has 80 % of its quota."
          runbook_url: docs/operations/monitoring.md#raftregstorenearlyfull

      - alert: RaftregBackupFailing
        expr: raftreg_backup_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Backups of {{ $labels.instance }} fail or are overdue."
          runbook_url: docs/operations/monitoring.md#raftregbackupfailing

      - alert: RaftregCertificateExpiring
        expr: >-
          raftreg_https_certificate_left_seconds < 14 * 86400 or raftreg_connect_root_left_seconds < 14 * 86400
          or raftreg_raft_certificate_left_seconds < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/operations/monitoring.md#raftregcertificateexpiring

      - alert: RaftregServiceDown
        expr: >-
          max by (service) (raftreg_service_instances{status="critical"} > 0
          unless ignoring (status) raftreg_service_instances{status=~"passing|warning"} > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service }} has no healthy instance."
          runbook_url: docs/operations/monitoring.md#raftregservicedown

      - alert: RaftregCallsFailing
        expr: >-
          sum by (destination) (rate(raftreg_mesh_requests_total{direction="outbound", code=~"5..|failed"}[5m]))
          / sum by (destination) (rate(raftreg_mesh_requests_total{direction="outbound"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 5 % of the calls to {{ $labels.destination }} fail."
          runbook_url: docs/operations/monitoring.md#raftregcallsfailing

      - alert: RaftregInstanceSlow
        expr: max(raftreg_problems{code="instance_slow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An instance is far slower than its peers: see `raftreg status`."
          runbook_url: docs/operations/monitoring.md#raftreginstanceslow

      - alert: RaftregNoServerScraped
        expr: absent(up{job="raftreg", process="server"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no server."
          runbook_url: docs/operations/monitoring.md#raftregnoserverscraped
