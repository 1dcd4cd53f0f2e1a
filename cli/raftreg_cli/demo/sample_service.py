"""Small HTTP service for demos.

    python -m raftreg_cli.demo.sample_service --name web --port 8080

`GET /` returns the identity of the instance and, with `--calls URL`, the response of that URL.
`GET /health` is for health checks. `PUT /health` with the body `failing` or `ok` changes its
response, `PUT /slow` with a number of milliseconds delays `GET /`, and `PUT /errors` with a number
N lets every Nth `GET /` fail (0: none). To start quickly, the program uses only the standard
library.
"""

import argparse
import json  # noqa: TID253 - only the standard library, see above
import os
import signal
import sys
import threading
import urllib.error
import urllib.request
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import FrameType

_BODY_BYTES_MAX = 64
_IDLE_S_MAX = 30
_SLOW_MS_MAX = 60_000
_CALL_S_MAX = 10.0
_PASSED_ON = ("traceparent", "tracestate", "X-Raftreg-Deadline")


class SampleService(ThreadingHTTPServer):
    """The service.

    Args:
        name: Name of the service.
        version: Version of the service.
        address: Listen address.
        port: Listen port.
        calls: URL to request for each response; "" for none.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, name: str, version: str, address: str, port: int, calls: str) -> None:
        super().__init__((address, port), _Handler)
        self.name = name
        self.version = version
        self.calls = calls
        self.healthy = True
        self.slow = threading.Event()  # never set: waiting for it is the delay
        self.slow_ms = 0
        self.error_every = 0
        self._answered = 0
        self._lock = threading.Lock()

    def count(self) -> int:
        """Count a response; return their number."""
        with self._lock:
            self._answered += 1
            return self._answered


class _Handler(BaseHTTPRequestHandler):
    """Handles the requests of one connection; the module describes the paths."""

    server: SampleService
    protocol_version = "HTTP/1.1"
    timeout = _IDLE_S_MAX

    def do_GET(self) -> None:
        if self.path == "/health":
            self._health()
        elif self.path == "/":
            self._work()
        else:
            self._answer(HTTPStatus.NOT_FOUND, "there is / and /health")

    def do_PUT(self) -> None:
        length = self.headers.get("Content-Length", "0")
        known = self.path in ("/health", "/slow", "/errors")
        if not known or not length.isdecimal() or int(length) > _BODY_BYTES_MAX:
            self.close_connection = True
            self._answer(
                HTTPStatus.BAD_REQUEST,
                "PUT /health takes `ok` or `failing`, PUT /slow a number of milliseconds, "
                "PUT /errors a number N: every Nth request fails",
            )
            return
        body = self.rfile.read(int(length)).strip()
        if self.path == "/slow":
            self.server.slow_ms = min(int(body), _SLOW_MS_MAX) if body.isdigit() else 0
            self._answer(HTTPStatus.OK, f"waits {self.server.slow_ms} ms")
            return
        if self.path == "/errors":
            self.server.error_every = int(body) if body.isdigit() else 0
            self._answer(HTTPStatus.OK, f"fails every {self.server.error_every} requests; 0: never")
            return
        self.server.healthy = body != b"failing"
        self._health()

    def _work(self) -> None:
        """Answer `GET /`, after the delay and the call of the next service."""
        server = self.server
        if server.slow_ms:
            server.slow.wait(server.slow_ms / 1000)
        host, port = server.server_address[:2]
        answered = server.count()
        if server.error_every and answered % server.error_every == 0:
            self._answer(HTTPStatus.INTERNAL_SERVER_ERROR, "set to fail by PUT /errors")
            return
        shape = {
            "service": server.name,
            "version": server.version,
            "address": f"{host!s}:{port}",
            "pid": os.getpid(),
            "answered": answered,
        }
        status = HTTPStatus.OK
        if server.calls:
            status, shape["called"] = self._call(server.calls)
        self._answer(status, json.dumps(shape))

    def _call(self, url: str) -> tuple[HTTPStatus, object]:
        """Request the next service, with the headers for tracing and deadlines."""
        headers = {name: self.headers[name] for name in _PASSED_ON if name in self.headers}
        request = urllib.request.Request(url, headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=_CALL_S_MAX) as response:
                return HTTPStatus.OK, json.loads(response.read())
        except urllib.error.HTTPError as error:
            with error:
                return HTTPStatus.BAD_GATEWAY, error.read(1024).decode("utf-8", "replace").strip()
        except (OSError, ValueError) as error:
            return HTTPStatus.BAD_GATEWAY, str(error)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002  # the base's name
        """Log nothing: health checks come every second."""

    def _health(self) -> None:
        if self.server.healthy:
            self._answer(HTTPStatus.OK, "ok")
        else:
            self._answer(HTTPStatus.SERVICE_UNAVAILABLE, "set to failing by PUT /health")

    def _answer(self, status: HTTPStatus, text: str) -> None:
        body = f"{text}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    """Serve until SIGTERM."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", required=True)
    parser.add_argument("--version", default="v1")
    parser.add_argument("--bind", default="127.0.0.1")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--calls", default="", help="URL to request for each response")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, _end)
    signal.signal(signal.SIGINT, _end)
    with SampleService(
        arguments.name, arguments.version, arguments.bind, arguments.port, arguments.calls
    ) as service:
        service.serve_forever()


def _end(number: int, frame: FrameType | None) -> None:
    del number, frame
    sys.exit(0)


if __name__ == "__main__":
    main()
