"""Certificates that a server issues for itself."""

import asyncio
import datetime
from pathlib import Path

import pytest
from cryptography import x509

from raftreg.config import HttpLimits, ServerSettings
from raftreg.config.authority import write_authority
from raftreg.errors import ConfigurationError
from raftreg.problems.work import watch_work
from raftreg.runtime.clock import SystemClock
from raftreg.tls import own_certificates
from raftreg.tls.authority import Validity, make_authority, new_authority
from raftreg.tls.own_certificates import OwnCertificates
from raftreg.tls.reloading import certificate_files
from tests.support.waiting import eventually

DAY_S = 86_400


class MovedClock(SystemClock):
    """The system's clock, ahead by `days`."""

    days = 0

    def wall(self):
        """Return the moved time."""
        return super().wall() + self.days * DAY_S


@pytest.fixture
def settings(tmp_path):
    write_authority(str(tmp_path / "ca"), new_authority())

    def make(**more):
        return ServerSettings(
            data_dir=str(tmp_path / "d"), authority_dir=str(tmp_path / "ca"), **more
        )

    return make


def read(path):
    return x509.load_pem_x509_certificate(Path(path).read_bytes())


@pytest.mark.parametrize(
    ("days", "renewed"), [(0, False), (90, False), (100, True), (730, True), (-3650, False)]
)
def test_certificates_are_valid_wherever_the_clock_has_moved(settings, days, renewed):
    server, clock = settings(), MovedClock()
    assert OwnCertificates(server, clock).issue()
    clock.days = days
    assert OwnCertificates(server, clock).issue() is renewed
    for certificate in map(read, (server.tls.cert_file, server.cert_file)):
        assert certificate.not_valid_before_utc.timestamp() < clock.wall()
        assert certificate.not_valid_after_utc.timestamp() > clock.wall() + 269 * DAY_S


def test_a_new_address_gets_a_new_certificate(settings):
    for address in ("10.0.0.1", "fd00::1"):
        server = settings(bind=address)
        assert OwnCertificates(server, SystemClock()).issue()
        names = read(server.tls.cert_file).extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        )
        assert {str(each.value) for each in names.value} >= {address, "server.dc1.consul"}


@pytest.mark.parametrize("permitted", [(), ("consul", "localhost")])
def test_a_server_has_the_names_that_clients_call_if_its_ca_may_sign_them(
    settings, tmp_path, permitted
):
    ca = make_authority("consul", Validity(datetime.datetime.now(datetime.UTC), 9), permitted)
    (tmp_path / "ca/ca.pem").write_bytes(ca.certificate)
    (tmp_path / "ca/ca-key.pem").write_bytes(ca.key)
    server = settings(node="S1", http=HttpLimits(allowed_hosts=("a.svc.", "*.b.example", "c..d")))
    OwnCertificates(server, SystemClock()).issue()
    found = read(server.tls.cert_file).extensions.get_extension_for_class(
        x509.SubjectAlternativeName
    )
    further = found.value.get_values_for_type(x509.DNSName)[2:]
    assert further == ([] if permitted else ["s1", "a.svc", "*.b.example"])


def test_the_two_ports_have_different_cas_and_the_one_with_the_key_signs(settings, tmp_path):
    server, new = settings(), new_authority()
    OwnCertificates(server, SystemClock()).issue()
    assert read(server.cert_file).issuer != read(server.tls.cert_file).issuer
    with (tmp_path / "ca/raft-ca.pem").open("ab") as cas:
        cas.write(new["raft-ca.pem"])
    before = read(server.cert_file)
    assert OwnCertificates(server, SystemClock()).issue()
    assert read(server.cert_file) == before
    assert new["raft-ca.pem"] in Path(server.ca_file).read_bytes()
    (tmp_path / "ca/raft-ca-key.pem").write_bytes(new["raft-ca-key.pem"])
    assert OwnCertificates(server, SystemClock()).issue()
    read(server.cert_file).verify_directly_issued_by(
        x509.load_pem_x509_certificate(new["raft-ca.pem"])
    )


def test_what_the_settings_name_is_not_issued(settings, tmp_path):
    OwnCertificates(settings(encrypt_key_file="key"), SystemClock()).issue()
    assert [path.name for path in (tmp_path / "d").iterdir()] == ["https-certificate.pem"]


def test_a_server_starts_with_its_certificates_if_it_cant_issue_new_ones(settings, tmp_path):
    certificates, key = OwnCertificates(settings(), SystemClock()), tmp_path / "ca/ca-key.pem"
    certificates.at_start()
    key.unlink()
    certificates.at_start()
    (tmp_path / "d/https-certificate.pem").unlink()
    with pytest.raises(ConfigurationError, match=f"{key} is missing"):
        certificates.at_start()


async def test_a_running_server_renews_and_uses_its_certificates(settings, monkeypatch):
    monkeypatch.setattr(own_certificates, "CHECK_EVERY_S", 0.01)
    server, clock, reloads = settings(), MovedClock(), []
    certificates = OwnCertificates(server, clock)
    certificates.at_start()
    files = certificate_files(server)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(certificates.run(lambda: reloads.append(1)))
        clock.days = 730
        await eventually(lambda: reloads and files.left_s() > 1000 * DAY_S)
        running.cancel()


async def test_a_renewal_that_keeps_failing_is_a_problem(settings, tmp_path, monkeypatch):
    monkeypatch.setattr(own_certificates, "CHECK_EVERY_S", 0.01)
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0.0)
    certificates, key = OwnCertificates(settings(), MovedClock()), tmp_path / "ca/ca-key.pem"
    moved, problems = key.rename(tmp_path / "moved"), watch_work(lambda: 0.0)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(certificates.run(lambda: None))
        await eventually(lambda: f"{key} is missing" in str(list(problems())))
        moved.rename(key)
        await eventually(lambda: not list(problems()))
        running.cancel()
