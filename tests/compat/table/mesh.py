"""Configuration entries, intentions, the certificate authority, prepared queries."""

from tests.compat.requests import BAD_ID, NEWER, delete, get, post, put

CHAIN = {"body.Chain.Nodes.splitter:*.Definition": "newer than Consul 1.8"}
CERTIFICATES = {
    "header x-consul-knownleader": "known",
    "body.ActiveRootID": "a fingerprint",
    "body.Roots.0.*": "certificates, and the name of the program that made them",
}
GONE = {"status": "404 for what is not there"}
EXECUTED = {
    "body.ConsistencyLevel": "headers say it",
    "body.KnownLeader": "headers say it",
}

ENTRIES = (
    get("/v1/config/service-defaults"),
    get("/v1/config/odd"),
    get("/v1/config/", meant={"status": "no such path"}),
    get("/v1/config/service-defaults/none"),
    put("/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}),
    get("/v1/config/service-defaults/web"),
    get("/v1/config/service-defaults"),
    put("/v1/config", {"Kind": "service-defaults", "Name": "old", "Protocol": "udp"}),
    put("/v1/config", {"Kind": "service-defaults"}),
    put("/v1/config", {"Kind": "odd", "Name": "x"}),
    put("/v1/config", {"Name": "x"}),
    put("/v1/config", {"Kind": "service-defaults", "Name": "x", "Odd": 1}),
    put("/v1/config", "{"),
    put("/v1/config", {"kind": "proxy-defaults", "name": "global", "config": {"protocol": "http"}}),
    get("/v1/config/proxy-defaults/global"),
    put(
        "/v1/config",
        {
            "Kind": "service-resolver",
            "Name": "web",
            "DefaultSubset": "v1",
            "Subsets": {
                "v1": {"Filter": "Service.Meta.version == v1"},
                "v2": {"OnlyPassing": True},
            },
            "ConnectTimeout": "15s",
            "Failover": {"*": {"Service": "backup"}},
        },
    ),
    get("/v1/config/service-resolver/web"),
    put(
        "/v1/config",
        {
            "Kind": "service-splitter",
            "Name": "web",
            "Splits": [
                {"Weight": 90, "ServiceSubset": "v1"},
                {"Weight": 10, "ServiceSubset": "v2"},
            ],
        },
    ),
    get("/v1/config/service-splitter/web"),
    put("/v1/config", {"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 90}]}),
    put(
        "/v1/config",
        {
            "Kind": "service-router",
            "Name": "web",
            "Routes": [
                {
                    "Match": {"HTTP": {"PathPrefix": "/admin", "Methods": ["GET"]}},
                    "Destination": {
                        "Service": "admin",
                        "RequestTimeout": "30s",
                        "NumRetries": 3,
                        "RetryOnStatusCodes": [503],
                    },
                }
            ],
        },
    ),
    get("/v1/config/service-router/web"),
    get("/v1/discovery-chain/web", meant=CHAIN),
    get("/v1/discovery-chain/none"),
    get("/v1/discovery-chain/none?cached"),
    get("/v1/discovery-chain/none?cached", exact=True),
    get("/v1/discovery-chain/", meant={"status": "no such path"}),
    post(
        "/v1/discovery-chain/web",
        {"OverrideConnectTimeout": "7s"},
        meant=CHAIN | {"body.Chain.CustomizationHash": "a hash"},
    ),
    put(
        "/v1/config",
        {
            "Kind": "ingress-gateway",
            "Name": "edge",
            "TLS": {"Enabled": False},
            "Listeners": [
                {"Port": 80, "Protocol": "http", "Services": [{"Name": "web", "Hosts": ["x.y"]}]},
                {"Port": 81, "Protocol": "", "Services": [{"Name": "db"}]},
            ],
        },
    ),
    get("/v1/config/ingress-gateway/edge"),
    put(
        "/v1/config",
        {
            "Kind": "terminating-gateway",
            "Name": "exit",
            "Services": [{"Name": "api", "CAFile": "/ca.pem", "SNI": "api.x"}],
        },
    ),
    get("/v1/config/terminating-gateway/exit"),
    get("/v1/catalog/gateway-services/exit"),
    get("/v1/health/ingress/web"),
    get("/v1/health/ingress/none"),
    get("/v1/catalog/gateway-services/none", meant={"body": "[], as elsewhere"}),
    put("/v1/config", {"Kind": "service-defaults", "Name": "m", "Meta": {"a": 1, "b": True}}),
    get("/v1/config/service-defaults/m"),
    put("/v1/config", {"Kind": "service-resolver", "Name": "x", "Redirect": {}}),
    put("/v1/config", {"Kind": "service-defaults", "Name": "x", "Namespace": "eng"}),
    put("/v1/config", {"Kind": "service-splitter", "Name": "web", "Splits": {"Weight": "100"}}),
    get("/v1/config/service-splitter/web"),
    put(
        "/v1/config",
        {
            "Kind": "service-router",
            "Name": "web",
            "Routes": [{"Destination": {"RequestTimeout": "-1s"}}],
        },
    ),
    get("/v1/config/service-router/web"),
    delete("/v1/config/service-defaults/web"),
    delete("/v1/config/ingress-gateway/edge"),
    delete("/v1/config/terminating-gateway/exit"),
    delete("/v1/config/service-router/web"),
    delete("/v1/config/service-splitter/web"),
    delete("/v1/config/service-resolver/web"),
    delete("/v1/config/service-defaults/web"),
    delete("/v1/config/service-defaults/none"),
    delete("/v1/config/odd/none"),
    put("/v1/config?cas=0", {"Kind": "service-defaults", "Name": "cas", "Protocol": "tcp"}),
    put("/v1/config?cas=0", {"Kind": "service-defaults", "Name": "cas", "Protocol": "tcp"}),
    put("/v1/config?cas=x", {"Kind": "service-defaults", "Name": "cas", "Protocol": "tcp"}),
)

INTENTIONS = (
    get("/v1/connect/intentions"),
    post(
        "/v1/connect/intentions",
        {"SourceName": "a", "DestinationName": "b", "Action": "allow"},
        keep="first",
    ),
    get("/v1/connect/intentions/{first}"),
    post("/v1/connect/intentions", {"SourceName": "a", "DestinationName": "b", "Action": "allow"}),
    post("/v1/connect/intentions", {"SourceName": "a", "DestinationName": "b", "Action": "odd"}),
    post("/v1/connect/intentions", {"SourceName": "a", "Action": "allow"}),
    post("/v1/connect/intentions", {}),
    post("/v1/connect/intentions", "{"),
    post(
        "/v1/connect/intentions",
        {
            "SourceNS": "default",
            "SourceName": "*",
            "DestinationNS": "default",
            "DestinationName": "b",
            "SourceType": "consul",
            "Action": "deny",
            "Description": "d",
            "Meta": {"k": "v"},
        },
        keep="second",
    ),
    get("/v1/connect/intentions"),
    get("/v1/connect/intentions?filter=SourceName==a"),
    get("/v1/connect/intentions/match?by=destination&name=b"),
    get("/v1/connect/intentions/match?by=source&name=a"),
    get("/v1/connect/intentions/match?by=source&name=a&cached"),
    get("/v1/connect/intentions/match?by=source&name=a&cached", exact=True),
    get("/v1/connect/intentions/match?by=odd&name=a"),
    get("/v1/connect/intentions/match?by=source"),
    get("/v1/connect/intentions/match"),
    get("/v1/connect/intentions/check?source=a&destination=b"),
    get("/v1/connect/intentions/check?source=c&destination=b"),
    get("/v1/connect/intentions/check?source=c"),
    get("/v1/connect/intentions/exact?source=a&destination=b", meant=NEWER),
    put("/v1/connect/intentions/exact?source=a&destination=c", {"Action": "allow"}, meant=NEWER),
    delete("/v1/connect/intentions/exact?source=a&destination=c", meant=NEWER),
    put(
        "/v1/connect/intentions/{first}",
        {"SourceName": "a", "DestinationName": "b", "Action": "deny"},
    ),
    get("/v1/connect/intentions/{first}"),
    get("/v1/connect/intentions/6ba7b810-9dad-11d1-80b4-00c04fd430c8"),
    get("/v1/connect/intentions/x"),
    delete("/v1/connect/intentions/{first}"),
    delete("/v1/connect/intentions/{first}", meant={"status": "gone is gone"}),
    delete("/v1/connect/intentions/x"),
    post("/v1/agent/connect/authorize", {}),
    post("/v1/agent/connect/authorize", {"Target": "b", "ClientCertURI": "x"}),
    get("/v1/connect/ca/configuration"),
    put("/v1/connect/ca/configuration", {"Provider": "odd", "Config": {}}),
    put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "x"}}),
    put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "73h"}}),
    get("/v1/connect/ca/configuration", meant={"body.Config.*": "defaults are shown, too"}),
    put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "72h"}}),
    get("/v1/connect/ca/roots", meant=CERTIFICATES),
    get("/v1/agent/connect/ca/roots", meant=CERTIFICATES),
    get(
        "/v1/agent/connect/ca/leaf/web",
        meant=dict.fromkeys(("body.*PEM", "body.SerialNumber"), "certificates"),
    ),
    get("/v1/agent/connect/ca/leaf/"),
)

SIDECARS = (
    put(
        "/v1/agent/service/register",
        {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}},
    ),
    get("/v1/agent/services"),
    get("/v1/agent/checks"),
    get("/v1/agent/service/web-sidecar-proxy"),
    get("/v1/catalog/connect/web"),
    get("/v1/health/connect/web"),
    put(
        "/v1/agent/service/register",
        {
            "Name": "api",
            "Port": 81,
            "Connect": {
                "SidecarService": {
                    "Port": 21500,
                    "Proxy": {
                        "Upstreams": [{"DestinationName": "web", "LocalBindPort": 9191}],
                        "Config": {"a": 1},
                        "MeshGateway": {"Mode": "local"},
                        "Expose": {
                            "Paths": [{"Path": "/m", "LocalPathPort": 1, "ListenerPort": 2}]
                        },
                    },
                }
            },
        },
    ),
    get("/v1/agent/service/api-sidecar-proxy"),
    get("/v1/catalog/service/api-sidecar-proxy"),
    put(
        "/v1/agent/service/register",
        {
            "Name": "proxy",
            "Kind": "connect-proxy",
            "Port": 82,
            "Proxy": {"DestinationServiceName": "api", "LocalServicePort": 81},
        },
    ),
    get("/v1/agent/service/proxy"),
    put(
        "/v1/catalog/register",
        {
            "Node": "far",
            "Address": "10.2.2.2",
            "Service": {
                "Kind": "connect-proxy",
                "Service": "far-proxy",
                "Port": 82,
                "Proxy": {
                    "DestinationServiceName": "api",
                    "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}],
                },
            },
        },
    ),
    get(
        "/v1/catalog/service/far-proxy",
    ),
    put("/v1/agent/service/register", {"Name": "x", "Kind": "connect-proxy", "Port": 82}),
    put("/v1/agent/service/register", {"Name": "x", "Kind": "odd", "Port": 82}),
    put("/v1/agent/service/register", {"Name": "native", "Connect": {"Native": True}}),
    get("/v1/agent/service/native"),
    get("/v1/health/connect/native"),
    put("/v1/agent/service/register", {"Name": "mesh", "Kind": "mesh-gateway", "Port": 443}),
    get("/v1/agent/service/mesh"),
    put("/v1/agent/service/deregister/mesh"),
    put("/v1/agent/service/deregister/web"),
    get("/v1/agent/services"),
)

QUERIES = (
    get("/v1/query"),
    post("/v1/query", {"Service": {"Service": "consul"}}),
    post(
        "/v1/query",
        {
            "Name": "find",
            "Service": {
                "Service": "consul",
                "Failover": {"NearestN": 3, "Datacenters": ["dc1"]},
                "OnlyPassing": True,
                "Tags": ["!odd"],
                "Near": "_agent",
            },
            "DNS": {"TTL": "10s"},
        },
        keep="find",
    ),
    get("/v1/query/{find}"),
    get("/v1/query"),
    get("/v1/query/find/execute", meant=EXECUTED),
    get("/v1/query/{find}/execute?limit=1", meant=EXECUTED),
    get("/v1/query/none/execute"),
    get("/v1/query/find/explain", meant=EXECUTED),
    get("/v1/query/none/explain"),
    post("/v1/query", {"Name": "find", "Service": {"Service": "consul"}}),
    post("/v1/query", {"Name": "x"}),
    post("/v1/query", {}),
    post("/v1/query", "{"),
    post("/v1/query", {"Service": {"Service": "x", "Failover": {"NearestN": -1}}}),
    post("/v1/query", {"Service": {"Service": "x"}, "DNS": {"TTL": "x"}}),
    post("/v1/query", {"Service": {"Service": "x"}, "Session": "x"}),
    put("/v1/query/{find}", {"Name": "find", "Service": {"Service": "other"}}),
    get("/v1/query/{find}"),
    put("/v1/query/{find}", {"Service": {"Service": "other"}}, meant={"*": "keeps its name"}),
    put(
        "/v1/query/6ba7b810-9dad-11d1-80b4-00c04fd430c8", {"Service": {"Service": "x"}}, meant=GONE
    ),
    get("/v1/query/6ba7b810-9dad-11d1-80b4-00c04fd430c8"),
    get("/v1/query/x", meant=BAD_ID),
    delete("/v1/query/{find}"),
    delete("/v1/query/{find}", meant=GONE),
    post(
        "/v1/query",
        {
            "Name": "t-",
            "Template": {"Type": "name_prefix_match", "Regexp": "^t-(.*)$"},
            "Service": {"Service": "${match(1)}"},
        },
        keep="template",
    ),
    get("/v1/query/{template}"),
    get("/v1/query/t-consul/execute", meant=EXECUTED),
    get("/v1/query/t-consul/explain", meant=EXECUTED),
)
