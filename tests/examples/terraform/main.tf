# One resource of each type that a team keeps in Terraform, and the data sources that read them.

terraform {
  required_providers {
    consul = { source = "hashicorp/consul" }
  }
}

variable "release" { type = number }

resource "consul_key_prefix" "shop" {
  path_prefix = "shop/"
  subkeys     = { release = var.release, "only/in/${var.release}" = "x" }
}

resource "consul_keys" "motd" {
  key {
    path   = "motd"
    value  = "release ${var.release}"
    flags  = 7
    delete = true
  }
}

resource "consul_node" "db" {
  name    = "db-host"
  address = "127.0.0.1"
  meta    = { release = var.release }
}

resource "consul_service" "db" {
  name = "db"
  node = consul_node.db.name
  port = 5430 + var.release
  tags = ["primary"]

  check {
    check_id = "db-port"
    name     = "port"
    status   = "passing"
    tcp      = "127.0.0.1:5432"
    interval = "1h0m0s"
    timeout  = "1s"
  }
}

resource "consul_service" "plain" {
  name = "plain"
  node = consul_node.db.name
  port = 80
}

resource "consul_prepared_query" "plain" {
  name    = "plain"
  service = "api"
}

resource "consul_prepared_query" "db" {
  name         = "db"
  service      = consul_service.db.name
  only_passing = var.release == 2
  dns { ttl = "5s" }
}

resource "consul_config_entry" "defaults" {
  for_each    = toset(["api", "cart"])
  kind        = "service-defaults"
  name        = each.key
  config_json = jsonencode({ Protocol = "http", Expose = {}, MeshGateway = {}, TransparentProxy = {} })
}

resource "consul_config_entry_service_defaults" "web" {
  name     = "web"
  protocol = var.release == 1 ? "http" : "grpc"
  expose {}
  # The provider puts both blocks into its state, whatever a server returns.
  lifecycle { ignore_changes = [mesh_gateway, transparent_proxy] }
}

resource "consul_config_entry" "timeouts" {
  kind = "service-defaults"
  name = "search"
  config_json = jsonencode({
    Protocol = "http", Expose = {}, MeshGateway = {}, TransparentProxy = {}
    Raftreg  = { Timeouts = { Request = "${var.release}s" } }
  })
}

resource "consul_config_entry_service_resolver" "api" {
  name            = consul_config_entry.defaults["api"].name
  connect_timeout = "${var.release}s"
  request_timeout = "5s"

  subsets {
    name         = "v1"
    filter       = "Service.Meta.version == v1"
    only_passing = true
  }
}

resource "consul_config_entry_service_splitter" "api" {
  name = consul_config_entry_service_resolver.api.name

  splits {
    weight  = 100 - var.release
    service = "api"
  }
  splits {
    weight         = var.release
    service        = "api"
    service_subset = "v1"
  }
}

resource "consul_config_entry_service_router" "api" {
  name = consul_config_entry.defaults["api"].name

  routes {
    match {
      http { path_prefix = "/cart/${var.release}" }
    }
    destination { service = consul_config_entry.defaults["cart"].name }
  }
}

resource "consul_config_entry_service_intentions" "api" {
  name = "api"

  sources {
    name       = "web"
    action     = var.release == 1 ? "allow" : "deny"
    type       = "consul"
    precedence = 9
  }
}

resource "consul_intention" "db" {
  source_name      = "api"
  destination_name = "db"
  action           = "allow"
  description      = "release ${var.release}"
}

resource "consul_acl_policy" "shop" {
  name  = "shop"
  rules = "key_prefix \"shop/\" { policy = \"${var.release == 1 ? "read" : "write"}\" }"
}

resource "consul_acl_role" "shop" {
  name        = "shop"
  description = "release ${var.release}"
  policies    = [consul_acl_policy.shop.id]
  service_identities { service_name = "api" }
}

resource "consul_acl_token" "shop" {
  description = "release ${var.release}"
  policies    = [consul_acl_policy.shop.name]
}

resource "consul_acl_auth_method" "ci" {
  name          = "ci"
  type          = "jwt"
  max_token_ttl = "${var.release}0m0s"
  config_json = jsonencode({
    JWTValidationPubKeys = [file("jwt.pub")]
    BoundAudiences       = ["raftreg"]
    ClaimMappings        = { repository = "repository" }
  })
}

resource "consul_acl_binding_rule" "ci" {
  auth_method = consul_acl_auth_method.ci.name
  selector    = "value.repository == \"shop-${var.release}\""
  bind_type   = "role"
  bind_name   = consul_acl_role.shop.name
}

resource "consul_keys" "app_secret" {
  key {
    path   = "token"
    value  = local.app_secret
    delete = true
  }
}

data "consul_keys" "motd" {
  key {
    name = "motd"
    path = "motd"
  }
  depends_on = [consul_keys.motd]
}

data "consul_service" "db" {
  name       = consul_service.db.name
  depends_on = [consul_service.db]
}

data "consul_service_health" "db" {
  name       = consul_service.db.name
  passing    = false
  depends_on = [consul_service.db]
}

output "motd" { value = data.consul_keys.motd.var.motd }
output "port" { value = data.consul_service.db.service[0].port }
output "node" { value = data.consul_service_health.db.results[0].node[0].name }
