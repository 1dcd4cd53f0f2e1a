"""Redaction of secrets in URLs, for all spellings of their names."""

import pytest

from raftreg.http.access.redaction import HIDDEN, without_credentials, without_secrets

SECRETS = ["token", "access_token", "X-Amz-Signature", "X-Amz-Credential", "api_key", "apiKey"]
SECRETS += ["apikey", "user[password]", "%74oken", "client-secret", "jwt", "key", "pwd"]


@pytest.mark.parametrize("name", SECRETS)
def test_values_of_secrets_are_hidden(name: str) -> None:
    """Other parameters are shown."""
    assert without_credentials(f"/x?a=1&{name}=s3cret&b=2") == f"/x?a=1&{name}={HIDDEN}&b=2"


@pytest.mark.parametrize(
    "target", ["/token", "/x?", "/x?monkey=1&page=2", "/x?key", "/x?a==&&", "*"]
)
def test_other_parameters_are_unchanged(target: str) -> None:
    """This includes unusual notations."""
    assert without_credentials(target) == target


@pytest.mark.parametrize("route", ["info", "clone", "destroy"])
def test_tokens_in_paths_of_old_routes_are_hidden(route: str) -> None:
    """Programs from before Consul 1.4 send the secret itself in the path."""
    shown = without_secrets(f"url=/v1/acl/{route}/s3cret from=127.0.0.1")
    assert shown == f"url=/v1/acl/{route}/{HIDDEN} from=127.0.0.1"
    assert "abc" in without_secrets("/v1/acl/token/abc/clone")


def test_the_password_of_a_url_in_any_text() -> None:
    text = "407, url='http://svc:s3@cret@proxy:3128/a@b' of me@host"
    assert without_secrets(text) == f"407, url='http://{HIDDEN}@proxy:3128/a@b' of me@host"
