"""An address in a form that other programs print is refused with the form that is needed."""

import pytest

from raftreg.config import AgentSettings, load
from raftreg.config.addresses import host_advice
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError

FORMS = {
    "[::1]:80": "::1",
    "10.0.0.1:8500": "10.0.0.1",
    "10.0.0.1/24": "10.0.0.1",
    "fd00::1/64": "fd00::1",
    "http://db.example.test": "db.example.test",
    "https://me:secret@[fd00::1]:443/a?token=secret": "fd00::1",
}


@pytest.mark.parametrize(("text", "host"), FORMS.items())
@pytest.mark.parametrize(
    ("kind", "name"),
    [
        *((AgentSettings, name) for name in ("bind", "advertise", "client")),
        *((SidecarSettings, name) for name in ("bind", "advertise", "client", "local_address")),
    ],
)
def test_a_setting_names_the_host_to_write(kind, name, text, host):
    with pytest.raises(ConfigurationError) as refused:
        load(kind, flags={name: text}, env={}, file=None)
    assert f"write only {host}," in refused.value.message
    assert "secret" not in refused.value.message


def test_only_such_forms_get_advice():
    assert "write only ::1," in host_advice("[::1]")
    assert not any(map(host_advice, ("", "::1", "fe80::1%eth0", "10.0.0.1", "db.test", "a b", "/")))
