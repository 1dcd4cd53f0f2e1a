# Lets the jobs of one GitLab project log in. Every job may plan; only those of main may write.

terraform {
  required_providers {
    consul = { source = "hashicorp/consul", version = "~> 2.23" }
  }
}

variable "issuer" {
  description = "URL of the GitLab instance"
  type        = string
}

variable "project_id" {
  description = "Id of the project. Unlike its path, it never passes to another project"
  type        = number
}

resource "consul_acl_auth_method" "ci" {
  name          = "ci"
  type          = "jwt"
  max_token_ttl = "15m0s"
  config_json = jsonencode({
    OIDCDiscoveryURL = var.issuer
    BoundAudiences   = ["raftreg"]
    ClaimMappings = {
      for claim in ["project_id", "pipeline_source", "ref", "ref_type", "ref_protected"] : claim => claim
    }
  })
}

resource "consul_acl_policy" "read" {
  name  = "mesh-read"
  rules = <<-RULES
    service_prefix "" { policy = "read" intentions = "read" }
    node_prefix "" { policy = "read" }
    mesh = "read"
  RULES
}

resource "consul_acl_policy" "write" {
  name  = "mesh-write"
  rules = <<-RULES
    service_prefix "" { policy = "write" intentions = "write" }
    mesh = "write"
  RULES
}

resource "consul_acl_binding_rule" "read" {
  auth_method = consul_acl_auth_method.ci.name
  bind_type   = "policy"
  bind_name   = consul_acl_policy.read.name
  selector    = "value.project_id == \"${var.project_id}\""
}

# A merge request can change .gitlab-ci.yml, but not these claims. Its `ref` is its source branch, which may be main.
resource "consul_acl_binding_rule" "write" {
  auth_method = consul_acl_auth_method.ci.name
  bind_type   = "policy"
  bind_name   = consul_acl_policy.write.name
  selector = join(" and ", [
    consul_acl_binding_rule.read.selector,
    "value.ref == \"main\"",
    "value.ref_type == \"branch\"",
    "value.ref_protected == \"true\"",
    "(value.pipeline_source == \"push\" or value.pipeline_source == \"web\")",
  ])
}
