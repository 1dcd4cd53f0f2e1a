"""The database, the payment API and the customers of docs/guides/shop.md. Runs on a host.

Each program prints a line for each request.
"""

import json
import socket
import ssl
import sys
import threading
import time
from http.client import HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import StreamRequestHandler, ThreadingTCPServer

_TLS_HANDSHAKE = b"\x16"


def record(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


class Database(StreamRequestHandler):
    """Confirms each line."""

    def handle(self):
        """Record the lines of a connection."""
        for line in self.rfile:
            record(line.decode().strip())
            self.wfile.write(b"ok\n")


class Payments(BaseHTTPRequestHandler):
    """Fails every third request of a connection, but no payment twice."""

    protocol_version = "HTTP/1.1"
    requests = 0
    refused = set()  # noqa: RUF012 - shared by all connections

    def do_POST(self):
        """Record the status and the headers."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.requests += 1
        key, status = self.headers["Idempotency-Key"], 200
        if self.requests % 3 == 0 and key not in self.refused:
            self.refused.add(key)
            status = 503
        record(json.dumps([status, {name.lower(): text for name, text in self.headers.items()}]))
        self.send_response_only(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


class TlsServer(ThreadingHTTPServer):
    """Records a connection that begins without TLS. A health check sends nothing."""

    def finish_request(self, request, client_address):
        """Make the handshake in the thread of the connection."""
        first = request.recv(1, socket.MSG_PEEK)
        if first == _TLS_HANDSHAKE:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain("outside.pem", "outside.key")
            with context.wrap_socket(request, server_side=True) as secured:
                super().finish_request(secured, client_address)
        elif first:
            record(json.dumps(["plaintext", {}]))


def shop(method):
    """Send requests on a kept-alive connection, and repeat none."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations("acme-root.pem")
    connection = HTTPSConnection("shop.example.com", timeout=60, context=context)
    while True:
        try:
            connection.request(method, "/", b"one book" if method == "POST" else None)
            response = connection.getresponse()
            record(f"{method} {response.status} {' '.join(response.read().decode().split())}")
        except (OSError, HTTPException) as error:
            record(f"{method} {error!r}")
            connection.close()
        time.sleep(0.03)  # noqa: TID251 - leaves CPU time to the hosts


if __name__ == "__main__":
    if sys.argv[1] == "database":
        ThreadingTCPServer(("", 5432), Database).serve_forever()
    elif sys.argv[1] == "payments":
        TlsServer(("", 443), Payments).serve_forever()
    else:
        for each in ("GET", "POST") * 2:
            threading.Thread(target=shop, args=(each,)).start()
