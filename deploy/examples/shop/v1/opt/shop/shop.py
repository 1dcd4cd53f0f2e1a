#!/usr/bin/python3
"""The programs of docs/guides/shop.md: `web VERSION PORT`, `api VERSION PORT` and `report`.

All calls go to local ports of the sidecar, without TLS, discovery or retries.
"""

import base64
import json
import os
import secrets
import socket
import subprocess
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

API_PORT, PAY_PORT = 9191, 9300
DB_PORT = int(os.environ.get("DB_PORT", "5432"))
TIMEOUT_S = 20
settings = {"banner": "Welcome"}
configured = threading.Event()


def call(port: int, method: str, path: str, body: bytes, headers: dict[str, str]) -> str:
    """Return the body of an upstream's response. Raises `OSError` unless its status is 200."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        text = response.read().decode()
    if response.status != 200:
        raise OSError(f"{response.status} {text}")
    return text


def query(line: str) -> None:
    """Send a line to the database, in place of a real driver, and wait for its `ok`."""
    with socket.create_connection(("127.0.0.1", DB_PORT), TIMEOUT_S) as connection:
        connection.sendall(f"{line}\n".encode())
        if connection.makefile().readline() != "ok\n":
            raise OSError("the database did not respond")


def web(method: str, body: bytes) -> str:
    """Return the page, with the data of `api`."""
    return f"{call(API_PORT, method, '/', body, {})}: {settings['banner']}"


def api(method: str, body: bytes) -> str:
    """List the products, or take an order. The key makes a retry of the payment safe."""
    if method == "POST":
        call(PAY_PORT, "POST", "/charges", body, {"Idempotency-Key": secrets.token_hex()})
    query("order" if method == "POST" else "products")
    return "ok"


def follow_banner() -> None:
    """Keep the banner current. Without servers, the last value stays."""
    command = ("raftreg", "watch", "--type", "key", "--key", "app/web/banner")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
        for line in watch.stdout or ():
            if entry := json.loads(line):
                settings["banner"] = base64.b64decode(entry["Value"] or "").decode()
            configured.set()


class Handler(BaseHTTPRequestHandler):
    """Responds with the program's name, its version and its result."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        """Respond with 200, or with 500 if an upstream fails."""
        name, version = sys.argv[1:3]
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            status, text = 200, (web if name == "web" else api)(self.command, body)
        except (OSError, HTTPException) as error:
            status, text = 500, str(error)
        page = f"{name} {version}, {text}".encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)

    def do_POST(self) -> None:
        """Respond as to GET."""
        self.do_GET()


if __name__ == "__main__":
    if sys.argv[1] == "report":
        query("report")
        sys.exit()
    if sys.argv[1] == "web":
        threading.Thread(target=follow_banner, daemon=True).start()
        configured.wait(TIMEOUT_S)
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[3])), Handler).serve_forever()
