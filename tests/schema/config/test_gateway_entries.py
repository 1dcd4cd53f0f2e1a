"""Entries of API gateways, as Consul 1.15 and newer returns them."""

import pytest

from raftreg.errors import InvalidRequest
from raftreg.schema.config.body import config_entry

STATUS = {"Conditions": [{"Type": "Accepted", "Status": "True"}]}


def test_an_api_gateway_of_consul_is_taken() -> None:
    tls = {"Certificates": None, "MaxVersion": "TLSv1_3", "min_version": "", "CipherSuites": None}
    listener = {"Name": "a", "Hostname": "", "Port": 443, "Protocol": "http", "TLS": tls}
    given = {"Kind": "api-gateway", "Name": "edge", "Listeners": [listener], "Status": STATUS}
    body = config_entry(given).body
    assert list(body) == ["Listeners"]
    assert body["Listeners"][0]["TLS"] == {"TLSMaxVersion": "TLSv1_3"}


@pytest.mark.parametrize("kind", ["http-route", "tcp-route"])
def test_the_status_of_a_route_is_left_out(kind: str) -> None:
    assert config_entry({"Kind": kind, "Name": "web", "Status": STATUS}).body == {}


def test_other_kinds_have_no_status() -> None:
    with pytest.raises(InvalidRequest, match="Status"):
        config_entry({"Kind": "service-defaults", "Name": "web", "Status": STATUS})


@pytest.mark.parametrize("spell", [str.upper, str.lower, str.title])
def test_words_from_a_fixed_set_match_in_any_letter_case(spell) -> None:
    def entries(word):
        listener = {"Port": 80, "Protocol": word("http")}
        upstreams = {"Defaults": {"Protocol": word("grpc"), "MeshGateway": {"Mode": word("local")}}}
        own = {"Retry": {"Conditions": [word("5xx")]}}
        return {
            "ingress-gateway": {"Listeners": [listener], "TLS": {"TLSMinVersion": word("TLSv1_2")}},
            "api-gateway": {"Listeners": [listener]},
            "service-defaults": {"UpstreamConfig": upstreams, "Raftreg": own},
            "service-router": {"Routes": [{"Destination": {"RetryOn": [word("reset")]}}]},
            "service-resolver": {"LoadBalancer": {"Policy": word("ring_hash")}},
            "service-intentions": {"Sources": [{"Name": "Web", "Action": word("deny")}]},
        }

    for kind, body in entries(spell).items():
        assert config_entry({"Kind": kind, "Name": "a", **body}).body == entries(str)[kind]
