"""Address templates. Consul 1.8.7 gave the expected values on a host with these interfaces."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.config.templates import expanded
from raftreg.errors import ConfigurationError
from tests.config.conftest import Host

ALL = ' | join "address" " "'
ONE = ' | attr "address"'


@pytest.fixture(autouse=True)
def _many_interfaces(host: Host) -> None:
    host.has(
        "docker0=172.17.0.1/16 eth0=10.77.0.5/24 eth0=fd00::5/64 eth1=192.168.1.5/24 "
        "eth1=10.9.0.5/8 eth2=8.8.1.5/24 eth2=100.64.0.5/20 eth2=169.254.1.1/32 down0=10.200.0.1/24"
    )


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("GetPrivateIP", "10.77.0.5"),
        ("GetPublicIP", "8.8.1.5"),
        ("GetPublicIPs", "8.8.1.5"),
        ("GetInterfaceIP `eth1`", "10.9.0.5"),
        ('GetInterfaceIP "eth"', "10.9.0.5"),
        ('GetInterfaceIP "down0"', "10.200.0.1"),
        (f"GetDefaultInterfaces{ALL}", "10.77.0.5 fd00::5"),
        (
            f"GetPrivateInterfaces{ALL}",
            "10.77.0.5 fd00::5 10.9.0.5 172.17.0.1 100.64.0.5 192.168.1.5",
        ),
        (f'GetPrivateInterfaces | include "network" "10.77.0.0/16"{ONE}', "10.77.0.5"),
        (f'GetPrivateInterfaces | exclude "network" "172.17.0.0/16"{ONE}', "10.77.0.5"),
        (f'GetAllInterfaces | include "type" "IPv6"{ALL}', "::1 fd00::5"),
        (f'GetAllInterfaces | include "RFC" "6598|4193" | sort "type"{ALL}', "100.64.0.5 fd00::5"),
        (f'GetAllInterfaces | include "flags" "link-local unicast"{ONE}', "169.254.1.1"),
        (f'GetAllInterfaces | exclude "flags" "loopback"{ONE}', "172.17.0.1"),
        (f'GetAllInterfaces | include "address" "^10\\\\." | limit 1{ALL}', "10.77.0.5"),
        (f'GetAllInterfaces | sort "-name,address" | limit 3{ALL}', "127.0.0.1 ::1 8.8.1.5"),
        (
            f'GetAllInterfaces | sort "default,type,size" | limit 3{ALL}',
            "10.77.0.5 fd00::5 127.0.0.1",
        ),
    ],
)
def test_a_template_selects_what_it_selects_in_consul(template: str, expected: str) -> None:
    assert expanded(f"{{{{ {template} }}}}") == expected


def test_lists_have_no_address_that_can_not_be_used() -> None:
    """Consul also lists addresses that are down or link-local."""
    assert expanded("{{GetPrivateIPs}}") == (
        "10.9.0.5 172.17.0.1 100.64.0.5 10.77.0.5 192.168.1.5 fd00::5"
    )
    assert expanded('{{ GetInterfaceIPs "eth2" }}') == "100.64.0.5 8.8.1.5"


def test_the_name_of_an_interface_goes_before_a_pattern(host: Host) -> None:
    host.has("veth1=10.0.0.1/8 eth1=192.168.1.5/24")
    assert expanded('{{ GetInterfaceIP "eth1" }}') == "192.168.1.5"


def test_text_around_templates_stays() -> None:
    """A list still works on a host that lacks one of its interfaces."""
    text = '127.0.0.1 {{ GetInterfaceIP "podman0" }} {{ GetPrivateIP -}} :53'
    assert expanded(text).split() == ["127.0.0.1", "10.77.0.5:53"]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('{{ GetInterfaceIP "eth9" }}', "selects no address (this host has lo 127.0.0.1/8, "),
        ("{{ GetInterfaceIP }}", "GetInterfaceIP takes 1 argument;"),
        ("{{ GetPrivateInterfaces }}", 'end the template with `| attr "address"`'),
        ('{{ GetAllInterfaces | math "address" "+1" }}', "'math' is not supported here: use one"),
        ('{{ GetAllInterfaces | include "port" "1" }}', "'port' is not supported"),
        ('{{ GetInterfaceIP "(" }}', "unterminated"),
        ("{{ GetPrivateIP | limit 1 }}", "limit needs a list of interfaces"),
        ("{{ GetPrivateIP", "{{ or }} is missing"),
    ],
)
def test_an_error_says_what_is_wrong(text: str, said: str) -> None:
    with pytest.raises(ConfigurationError) as refused:
        expanded(text)
    assert said in refused.value.message


WORDS = ["|", "|", "include", "sort", "limit", "attr", '"address"', '"network"', "`(`", '"', "-1"]


@given(st.lists(st.sampled_from(WORDS), max_size=6))
def test_any_pipeline_is_expanded_or_refused(words: list[str]) -> None:
    with contextlib.suppress(ConfigurationError):
        assert "{{" not in expanded(f"{{{{ GetAllInterfaces {' '.join(words)} }}}}")
