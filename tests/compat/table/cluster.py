"""Status, operator, events, coordinates, snapshots, access control, and what is common to all."""

from tests.compat.requests import NEWER, OWN, STRICT, Request, delete, get, post, put

MIGRATION = {"body.DisableUpgradeMigration": "there is none"}
UNSET = dict.fromkeys(
    ("body.LastContactThreshold", "body.MaxTrailingLogs"),
    "what a body leaves out gets its first value, not 0: with 0 no server would be healthy",
)
HEALTH = {
    "body.Servers.0.Last*": "each cluster has its own log, and durations have a unit",
    "body.Servers.0.StableSince": "not kept",
    **dict.fromkeys(("body.Servers.0.QuotaBytes", "body.Servers.0.StoreBytes"), "in addition"),
    "body.Servers.0.Version": "the version of the API",
}
#: `DebugConfig` has no stable form. It has the fields that programs read, and no others.
NO_SUCH_SETTING = """
    ACL* AEInterval AutoConfig Autopilot* Cache Check* ConnectSidecar* Consul* DNSMaxStale
    DNSNodeMetaTXT DNSRecursorTimeout DNSSOA DefaultQueryTime DevMode Disable* EnableUI Encrypt*
    Expose* Gossip* HTTPMaxConnsPerClient HTTPSHandshakeTimeout HTTPUseCache KeyFile LeaveDrainTime
    Logging MaxQueryTime PrimaryGatewaysInterval RPC* RetryJoin* Segment* Serf*WAN SkipLeaveOnInt
    SyncCoordinate* TLSMinVersion Telemetry TxnMaxReqLen UIContentPath
    """
SELF = {
    **{f"body.DebugConfig.{name}": "no such setting" for name in NO_SUCH_SETTING.split()},
    **dict.fromkeys(("body.DebugConfig.DataDir", "body.DebugConfig.Enable[DL]*"), "of -dev"),
    **dict.fromkeys(("body.DebugConfig.GRPC*", "body.xDS"), "Envoy is configured over HTTP"),
    **dict.fromkeys(
        ("body.*Version", "body.Member.Tags.build", "body.Config.BuildDate"),
        "the newest version whose API is answered in full, and that of raftreg",
    ),
    "body.Config.PrimaryDatacenter": "newer than Consul 1.8",
    "body.Member.Tags.ft_fs": "there is no federation",
    "body.Member.Tags.wan_join_port": "there is no gossip",
    "body.Stats.*": "figures of two programs",
}

CLUSTER = (
    get("/v1/status/leader"),
    get("/v1/status/peers"),
    get("/v1/status/leader?dc=other"),
    put("/v1/status/leader"),
    get("/v1/agent/members?segment=x"),
    get(
        "/v1/operator/raft/configuration",
        meant={"body.Index": "told, not left 0", "body.Servers.0.LastContact": "in addition"},
    ),
    delete("/v1/operator/raft/peer"),
    delete("/v1/operator/raft/peer?address=10.0.0.1:8300"),
    delete("/v1/operator/raft/peer?id=x"),
    get("/v1/operator/autopilot/configuration", meant=MIGRATION),
    put("/v1/operator/autopilot/configuration", {"CleanupDeadServers": True}),
    get("/v1/operator/autopilot/configuration", meant=MIGRATION | UNSET),
    put("/v1/operator/autopilot/configuration?cas=1", {"CleanupDeadServers": True}),
    put("/v1/operator/autopilot/configuration", {"LastContactThreshold": "x"}),
    get("/v1/operator/keyring"),
    post("/v1/operator/keyring", {"Key": "x"}),
    put("/v1/operator/keyring", {"Key": "x"}),
    delete("/v1/operator/keyring"),
    get("/v1/coordinate/datacenters"),
    get("/v1/coordinate/node/none"),
    put("/v1/coordinate/update", {"Node": "none", "Coord": {"Vec": [1] * 8, "Error": 1.5}}),
    put("/v1/coordinate/update", {"Node": "one", "Coord": {"Vec": [1]}}),
    put("/v1/coordinate/update", "{"),
    put("/v1/agent/reload"),
    put("/v1/agent/join/{host}:1"),
    put("/v1/agent/force-leave/none"),
    put("/v1/agent/token/default", {"Token": "x"}),
    put("/v1/agent/token/odd", {"Token": "x"}),
    get("/v1/agent/monitor?loglevel=odd"),
    get("/v1/agent/metrics?format=odd", meant=STRICT),
    get("/v1/agent/leave"),
    get("/v1/agent/self", meant=SELF),
    get("/v1/agent/host", meant={"body.*": "of two moments, and as far as psutil knows"}),
    get("/v1/agent/version", meant=NEWER),
    get("/v1/coordinate/nodes?segment=none"),
    get("/v1/operator/autopilot/health", meant=HEALTH),
    get("/v1/operator/autopilot/state", meant=NEWER),
    get("/v1/operator/usage", meant=NEWER),
    put("/v1/operator/raft/add", meant=OWN),
    put("/v1/operator/raft/transfer-leader", meant=NEWER),
    post("/v1/operator/raft/transfer-leader", meant=NEWER),
    get("/v1/snapshot", meant={"body": "Consul's archive, with the state of each program"}),
    put("/v1/snapshot", "x"),
    get("/v1/snapshot?dc=other"),
)

EVENTS = (
    get("/v1/event/list"),
    put("/v1/event/fire/deploy", "payload"),
    get("/v1/event/list"),
    get("/v1/event/list?name=deploy"),
    get("/v1/event/list?name=none"),
    put("/v1/event/fire/deploy?node=one&service=x&tag=y", ""),
    put("/v1/event/fire/deploy?node=("),
    put("/v1/event/fire/deploy?tag=y"),
    put("/v1/event/fire/"),
    put("/v1/event/fire/deploy?dc=other"),
    get("/v1/event/fire/deploy"),
)

#: Every endpoint says that there is no access control.
ACCESS = tuple(
    Request(
        method,
        f"/v1/acl/{path}",
        {} if method in {"PUT", "POST"} else None,
        exact=True,
        meant=NEWER if path.startswith(("authorize", "templated")) else {},
    )
    for method, paths in {
        "GET": """
            auth-method/x auth-methods binding-rule/x binding-rules info/x list policies
            policy/name/x policy/x replication role/name/x role/x roles rules/translate/x
            templated-policies templated-policy/name/x token/self token/x tokens
            """,
        "PUT": """
            auth-method auth-method/x binding-rule binding-rule/x bootstrap clone/x create
            destroy/x policy policy/x role role/x token token/x token/x/clone update
            """,
        "POST": "authorize login logout rules/translate templated-policy/preview/x",
        "DELETE": "auth-method/x binding-rule/x policy/x role/x token/x",
    }.items()
    for path in paths.split()
)

COMMON = (
    get("/", meant={"status": "a page, not a redirect to one"}),
    get("/v1"),
    get("/v1/"),
    get("/v1/none"),
    get("/none"),
    get("/v2/kv/a"),
    post("/v1/catalog/services"),
    delete("/v1/catalog/services"),
    post("/v1/kv/a", "x"),
    put("/v1/health/service/x"),
    get("//v1/catalog/services"),
    get("/v1//catalog/services"),
    get("/v1/catalog/services/"),
    get("/v1/catalog/services?pretty"),
    get("/v1/catalog/services?index=1&wait=1ms"),
    get("/v1/catalog/services?index=0&wait=1ms"),
    get("/v1/catalog/services", headers={"X-Consul-Token": "x"}),
    get("/v1/catalog/services", headers={"Authorization": "Bearer x"}),
    get("/v1/catalog/services?cached&node-meta=a:b"),
    get("/v1/catalog/services?cached&node-meta=a:b", exact=True),
    get(
        "/v1/catalog/services?cached&node-meta=a:b",
        exact=True,
        headers={"Cache-Control": "max-age=30"},
    ),
    get("/v1/catalog/services?cached&consistent"),
    get("/v1/catalog/services?max_stale=10s"),
    get("/v1/catalog/services?max_stale=x"),
    get("/v1/internal/ui/nodes"),
    get("/v1/internal/ui/node/one"),
    get("/v1/internal/ui/services"),
    get("/v1/internal/ui/services?filter=Name==consul"),
    get("/v1/internal/ui/catalog-overview", meant=NEWER),
    get("/v1/internal/ui/exported-services", meant=NEWER),
    get("/v1/internal/ui/service-topology/consul", meant=NEWER),
    get("/v1/internal/ui/gateway-services-nodes/none"),
    get("/v1/internal/ui/gateway-intentions/none", meant=NEWER),
    get("/v1/internal/ui/metrics-proxy/x"),
)
