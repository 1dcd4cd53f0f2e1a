# Hands the secret of a token on. Only the run that creates the token reads it; the state keeps it.

resource "consul_acl_token" "app" {
  description = "app, created ${plantimestamp()}"
  service_identities { service_name = "app" }
  lifecycle { ignore_changes = [description] }
}

data "consul_acl_token_secret_id" "app" {
  count       = endswith(consul_acl_token.app.description, plantimestamp()) ? 1 : 0
  accessor_id = consul_acl_token.app.id
}

resource "terraform_data" "app_secret" {
  triggers_replace = sensitive(one(data.consul_acl_token_secret_id.app[*].secret_id))
  lifecycle {
    ignore_changes       = [triggers_replace]
    replace_triggered_by = [consul_acl_token.app.id]
    postcondition {
      condition     = self.triggers_replace != null
      error_message = "The secret is lost. Apply with -replace=consul_acl_token.app."
    }
  }
}

# For a Kubernetes secret, a file, or an output.
locals { app_secret = terraform_data.app_secret.triggers_replace }
