"""Definition files written for Consul. `{host}` is replaced by the address of the agent."""

DEFINITIONS = {
    "check-of-a-service.hcl": """
service {
  id = "web-1"
  name = "web"
  tags = ["v1", "urlprefix-/web"]
  address = "10.0.0.7"
  port = 8080
  meta { version = "4" }
  check {
    id = "web-http"
    name = "HTTP on 8080"
    http = "http://{host}:1/health"
    method = "GET"
    header { Authorization = ["Bearer x"] }
    interval = "1h"
    timeout = "1s"
    tls_skip_verify = true
    deregister_critical_service_after = "90m"
  }
}
""",
    "blocks-that-are-lists.hcl": """
services {
  name = "redis"
  port = 6379
  checks { tcp = "{host}:1" interval = "1h" }
}
services {
  id = "red0"
  name = "redis"
  port = 6380
  enable_tag_override = true
  weights { passing = 5 warning = 1 }
  tagged_addresses {
    lan { address = "10.0.0.8" port = 80 }
    wan { address = "198.18.0.1" port = 80 }
  }
}
""",
    "lists.json": """
{"services": [
  {"name": "api", "port": 1, "check": {"ttl": "1h", "notes": "n"}},
  {"Name": "api2", "Port": 2, "Checks": [{"TTL": "1h"}]}
]}
""",
    "checks-of-the-host.hcl": """
check = {
  id = "mem-util"
  name = "Memory utilization"
  ttl = "1h"
}
checks = [
  { id = "ssh", name = "SSH", tcp = "{host}:1", interval = "1h", timeout = "1s" },
]
""",
    "sidecar.hcl": """
service {
  name = "front"
  port = 9090
  connect {
    sidecar_service {
      port = 21400
      proxy {
        config { protocol = "http" }
        upstreams { destination_name = "api" local_bind_port = 9191 }
        upstreams {
          destination_name = "web"
          local_bind_port = 9192
          config { connect_timeout_ms = 1000 }
        }
      }
    }
  }
}
""",
    "both-kinds-of-lists.hcl": """
service {
  name = "front"
  connect {
    sidecar_service {
      proxy {
        upstreams { destination_name = "api" local_bind_port = 9191 }
        upstreams = [{ destination_name = "web" local_bind_port = 9192 }]
      }
    }
  }
}
""",
    "forms-of-hcl.hcl": """
# comment
// another
/* and
 * another */
"service" = {
  "name" = "quirk"
  port = 0x50
  tags = ["a", "b",]
  meta = { "a-b" = "c", d = "e" }
  check = { ttl = "1h" }
  token = ""
}
""",
    "proxy.hcl": """
service {
  kind = "connect-proxy"
  name = "p"
  port = 8181
  proxy = {
    destination_service_name = "web"
    destination_service_id = "web-1"
    local_service_address = "{host}"
    local_service_port = 8080
    expose {
      checks = false
      paths = [{ path = "/h" local_path_port = 1 listener_port = 2 protocol = "http2" }]
    }
  }
}
""",
    "agent-and-services.hcl": """
enable_syslog = false
log_level = "INFO"
service { name = "beside-settings" port = 1 }
""",
}

#: Configuration entries, in an order in which Consul accepts them one by one.
ENTRIES = {
    "1-defaults.hcl": """
Kind = "proxy-defaults"
Name = "global"
Config {
  protocol = "http"
  local_connect_timeout_ms = 1000
}
MeshGateway { Mode = "local" }
""",
    "2-service.hcl": """
kind = "service-defaults"
name = "web"
protocol = "http"
mesh_gateway = { mode = "remote" }
expose {
  paths = [{ path = "/health" local_path_port = 8080 listener_port = 21500 }]
}
""",
    "3-resolver.hcl": """
Kind = "service-resolver"
Name = "web"
DefaultSubset = "v1"
Subsets = {
  "v1" = { Filter = "Service.Meta.version == v1" }
  "v2" = { Filter = "Service.Meta.version == v2" OnlyPassing = true }
}
ConnectTimeout = "15s"
Failover = { "*" = { Service = "backup" } }
""",
    "3-resolver-with-labels.hcl": """
kind = "service-resolver"
name = "api"
subsets "v1" { filter = "Service.Meta.version == v1" }
subsets "v2" { filter = "Service.Meta.version == v2" }
""",
    "4-splitter.hcl": """
Kind = "service-splitter"
Name = "web"
Splits = [
  { Weight = 90 ServiceSubset = "v1" },
  { Weight = 10 ServiceSubset = "v2" },
]
""",
    "5-router.hcl": """
Kind = "service-router"
Name = "web"
Routes = [
  {
    Match { HTTP { PathPrefix = "/admin" Header = [{ Name = "x-debug" Exact = "1" }] } }
    Destination { Service = "admin" RequestTimeout = "30s" RetryOnStatusCodes = [503] }
  },
]
""",
    "5-router-with-blocks.hcl": """
kind = "service-router"
name = "api"
routes {
  match { http { path_exact = "/a" methods = ["GET"] } }
  destination { service = "a" prefix_rewrite = "/" }
}
routes {
  match { http { query_param { name = "x" present = true } } }
}
""",
    "6-ingress.hcl": """
Kind = "ingress-gateway"
Name = "edge"
Listeners = [
  { Port = 8080 Protocol = "http" Services = [{ Name = "*" }] },
]
""",
    "7-terminating.json": """
{
  "Kind": "terminating-gateway",
  "Name": "exit",
  "Services": [{"Name": "billing", "CAFile": "/etc/ca.pem", "SNI": "billing.example"}]
}
""",
}
