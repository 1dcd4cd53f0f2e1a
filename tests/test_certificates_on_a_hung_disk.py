"""The look at the certificate files does not stop the event loop."""

import threading

from raftreg.config.tls import TlsSettings
from raftreg.runtime.clock import ManualClock
from raftreg.tls.reloading import CHECK_EVERY_S, CertificateFiles


def test_connections_get_their_context_while_the_disk_hangs(monkeypatch):
    clock, healed, answered = ManualClock(), threading.Event(), []
    files = CertificateFiles(TlsSettings(), (), clock)
    context = files.outgoing()
    monkeypatch.setattr(files, "_state", lambda: answered.append(healed.wait(10)))
    for _ in range(3):
        clock.advance(CHECK_EVERY_S)
        assert files.outgoing() is context
        assert not answered
    healed.set()
