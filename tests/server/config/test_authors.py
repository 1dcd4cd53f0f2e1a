"""Authors of configuration changes: the token, with the name that the writer claims."""

from urllib.parse import quote

from raftreg.core.access.records import MANAGEMENT_ID
from tests.server.access_rig import MANAGEMENT, by, let_anonymous, put_token, turn_on

SECRET = "0b0f5c1e-8f5e-4d8b-9d55-5d3f2c1a7e10"
TOKEN = {"Description": "deploys of shop", "Policies": [{"Name": "global-management"}]}


async def author_of(api, protocol, **options):
    """Change an entry; return the recorded author."""
    entry = {"Kind": "service-defaults", "Name": "api", "Protocol": protocol}
    assert await api.json("PUT", "/v1/config", json=entry, **options) is True
    path = "/v1/mesh/config/service-defaults/api/versions"
    return (await api.json("GET", path, **by(MANAGEMENT)))[0]["Author"]


async def test_the_token_is_the_author_and_a_claim_is_a_claim(api):
    """By its description, or else by its public id."""
    await turn_on(api)
    await let_anonymous(api, 'service_prefix "" { policy = "write" }')
    assert await author_of(api, "http") == "anonymous"
    accessor = await put_token(api, SECRET, [MANAGEMENT_ID])
    assert await author_of(api, "grpc", **by(SECRET)) == f"token {accessor}"
    made = await api.json("PUT", "/v1/acl/token", json=TOKEN, **by(MANAGEMENT))
    assert await author_of(api, "http2", **by(made["SecretID"])) == 'token "deploys of shop"'
    named = by(made["SecretID"])
    named["headers"]["X-Raftreg-Author"] = quote("Zoë")
    assert await author_of(api, "tcp", **named) == 'token "deploys of shop" (reported: Zoë)'
