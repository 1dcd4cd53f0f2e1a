"""Every kind of file that people write is read in every form in which they save it."""

import codecs
import datetime
import io
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from raftreg import config
from raftreg.client.access.client_file import read_client_file
from raftreg.client.access.tokens import token_source
from raftreg.client.tls import TlsOptions
from raftreg.config.acl import RESET_FILE
from raftreg.config.authority import read_pem
from raftreg.config.certificates import client_context
from raftreg.config.text_files import read_all
from raftreg.config.tls import TlsSettings
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.raft.network.security import Security
from raftreg.runtime.clock import SystemClock
from raftreg.schema.access.joining import Word, read_word
from raftreg.schema.config.files import read_entries
from raftreg.server.access import bootstrap_reset
from raftreg.tls.authority import Role, Validity, make_authority, make_certificate
from raftreg.tls.reloading import CertificateFiles
from raftreg_cli.access.rows import rules_of
from raftreg_cli.commands.definition import read_definitions
from raftreg_cli.envoy.agent_tls import agent_tls
from raftreg_cli.template import spec
from raftreg_cli.template.engine import Template

VALID = Validity(datetime.datetime.now(datetime.UTC), 30)
CA = make_authority("consul", VALID)
OWN = make_certificate(CA, Role.SERVER, ["server.dc1.raftreg"], VALID)
PEM = (OWN.certificate + CA.certificate + OWN.key).decode()
WORD = Word(False, ("127.0.0.1:8501",), "server.dc1.consul", bytes(32), bytes(16))

#: Ways to save a text.
FORMS: dict[str, Callable[[str], bytes]] = {
    "notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "utf-16 without a mark": lambda text: text.encode("utf-16-le"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "joined by cat": lambda text: b"".join(x.encode("utf-8-sig") for x in text.splitlines(True)),
    "white space": lambda text: (text.replace("\n", " \t\n") + "\n \n").encode(),
    "no last line end": lambda text: text.rstrip().encode(),
}


def https(path: Path) -> object:
    settings = TlsSettings(cert_file=str(path), key_file=str(path), ca_file=str(path))
    files = CertificateFiles(settings, (), SystemClock())
    return files.outgoing().get_ca_certs(), files.left_s() is not None


def definitions(path: Path) -> object:
    with path.open("rb") as file:
        return read_definitions(file)


def included(path: Path) -> object:
    (path.parent / "main.j2").write_text(f"{{% include '{path.name}' %}}")
    return Template(path.parent / "main.j2", {})._text().split()


#: File name, text, and the function that reads such a file.
KINDS: dict[str, tuple[str, str, Callable[[Path], object]]] = {
    "token": ("token", "s3cret\n", config.token_in),
    "token of a program": (
        "token",
        "s3cret\n",
        lambda path: token_source(None, "", {"RAFTREG_HTTP_TOKEN_FILE": str(path)})(),
    ),
    "token of a sidecar": ("token", "s3cret\n", lambda path: token_source(None, str(path), {})()),
    "rules": (
        "rules.hcl",
        'key "größe" {\n  policy = "read"\n}\n',
        lambda path: rules_of(f"@{path}").split(),
    ),
    "settings": (
        "agent.toml",
        'data_dir = "/größe"\nbind = "127.0.0.1"\njoin = ["127.0.0.2"]\n',
        lambda path: config.load(config.AgentSettings, flags={}, env={}, file=path),
    ),
    "client settings": (
        "client.toml",
        'ca_file = "größe"\n',
        lambda path: read_client_file(path.parent),
    ),
    "definitions": ("web.hcl", 'service {\n  name = "größe"\n}\n', definitions),
    "entries": (
        "web.json",
        '{"Kind": "a",\n"Name": "größe"}\n',
        lambda path: read_entries([path], 1),
    ),
    "template": ("a.j2", "größe\n{{ 1 + 1 }}\n", lambda path: Template(path, {})._text().split()),
    "included template": ("a.j2", "größe\n{{ 1 + 1 }}\n", included),
    "list of templates": (
        "templates.toml",
        '[[template]]\nsource = "größe"\ndestination = "b"\n',
        spec.from_file,
    ),
    "invitation": (
        "invitation",
        f"{WORD.text()}\n",
        lambda path: read_word(io.BytesIO(path.read_bytes()), str(path)),
    ),
}
#: They are also read if they are not text, or have comments in any encoding.
KEYS: dict[str, tuple[str, str, Callable[[Path], object]]] = {
    "shared key": (
        "encrypt.key",
        "two lines, as openssl\nwrites a long key\n",
        lambda path: Security.shared_key_file(path).credentials.accepts[-1],
    ),
    "certificates for HTTPS": ("all.pem", PEM, https),
    "certificates for Raft": (
        "all.pem",
        PEM,
        lambda path: Security.mutual_tls(path, path, path).credentials,
    ),
    "CA that signs": ("ca.pem", PEM, lambda path: read_pem(path).strip()),
}


@pytest.mark.parametrize("kind", KINDS | KEYS)
def test_every_form_gives_the_same_result(kind: str, tmp_path: Path) -> None:
    name, text, read = (KINDS | KEYS)[kind]
    path = tmp_path / name
    path.write_bytes(text.encode())
    expected = read(path)
    for form, save in FORMS.items():
        path.write_bytes(save(text))
        assert read(path) == expected, form


@pytest.mark.parametrize("kind", KINDS)
def test_another_encoding_is_refused_with_file_and_line(kind: str, tmp_path: Path) -> None:
    name, text, read = KINDS[kind]
    for data, encoding in (
        (f"\n# é\n{text}".encode("cp1252"), "UTF-8"),
        ("\n#".encode("utf-16") + b"\n", "UTF-16"),  # a shell has appended a line
    ):
        (tmp_path / name).write_bytes(data)
        with pytest.raises(ConfigurationError, match=f"{name}: line 2 is not {encoding}: save"):
            read(tmp_path / name)


def test_the_file_that_permits_a_bootstrap_is_read_in_every_form(tmp_path: Path) -> None:
    for form, save in FORMS.items():
        (tmp_path / RESET_FILE).write_bytes(save("17\n"))
        assert bootstrap_reset.BootstrapReset(str(tmp_path)).take(17) == 17, form


def test_comments_of_certificates_may_have_any_encoding(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes("Société\n".encode("cp1252") + CA.certificate)
    assert client_context(ca_file=str(tmp_path / "ca.pem")).get_ca_certs()


def test_a_file_that_envoy_cannot_read_is_named(tmp_path: Path) -> None:
    options = TlsOptions(ca_file=str(tmp_path / "ca.pem"))
    (tmp_path / "ca.pem").write_bytes(FORMS["crlf"](PEM))
    assert options.ca_file in str(agent_tls("a", options))
    (tmp_path / "ca.pem").write_bytes(FORMS["notepad"](PEM))
    with pytest.raises(ConfigurationError, match=r"ca\.pem itself: save it as UTF-8 without"):
        agent_tls("a", options)


@pytest.mark.parametrize(
    ("text", "cause"), [("# web\ns3cret\n", "several lines"), ("s3cret\u200b", "character 7 ")]
)
def test_a_token_file_with_more_than_a_token_is_refused(
    text: str, cause: str, tmp_path: Path
) -> None:
    (tmp_path / "token").write_bytes(text.encode())
    with pytest.raises(ConfigurationError, match=cause) as caught:
        config.token_in(tmp_path / "token")
    assert "s3cret" not in caught.value.message


def test_variables_from_a_file_with_crlf_are_read() -> None:
    env = {"RAFTREG_DATA_DIR": "/data\r", "RAFTREG_BIND": "127.0.0.1\r", "RAFTREG_JOIN": "a\r"}
    assert config.load(config.AgentSettings, flags={}, env=env).data_dir == "/data"
    env = {"RAFTREG_HTTP_TOKEN": "s3cret\r"}
    assert token_source(None, "", env)() == "s3cret"


def test_the_name_of_a_file_in_place_of_rules_gets_advice() -> None:
    with pytest.raises(InvalidRequest, match=r"write --rules @rules\.hcl$"):
        rules_of("rules.hcl")


@pytest.mark.parametrize(
    "text", ['{{range service "web"}}{{.Port}}{{end}}', '{{ key "a" }}', '{{- $a := env "A" }}']
)
def test_a_template_for_consul_template_gets_advice(text: str, tmp_path: Path) -> None:
    (tmp_path / "a.ctmpl").write_text(text)
    with pytest.raises(ConfigurationError, match=r"(?s)a\.ctmpl:1: .*consul-template.*becomes"):
        Template(tmp_path / "a.ctmpl", {})
    (tmp_path / "a.hcl").write_text('template {\n  source = "a.ctmpl"\n}')
    with pytest.raises(ConfigurationError, match=r"consul-template: write .* \[\[template\]\]"):
        spec.from_file(tmp_path / "a.hcl")


@pytest.mark.parametrize("size", [0, 1, 65_535, 65_536, 65_537, 131_072])
def test_a_file_is_read_up_to_its_limit(tmp_path: Path, size: int) -> None:
    data, path = os.urandom(size), tmp_path / "file"
    path.write_bytes(data)
    for opened in (lambda: path.open("rb"), lambda: io.BytesIO(data)):
        with opened() as file:
            assert read_all(file, size, "it") == data
        with opened() as file, pytest.raises(ConfigurationError, match="it is larger"):
            read_all(file, size - 1, "it")
