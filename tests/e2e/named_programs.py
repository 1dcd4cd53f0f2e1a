"""Programs for `test_calling_by_name.py` that know nothing of the mesh.

named_programs.py http ADDRESS PORT NAME   answers with its name and the caller's
named_programs.py tcp ADDRESS PORT NAME    sends its name first
named_programs.py call                     prints the results of calls by name
"""

import asyncio
import socket
import socketserver
import subprocess
import sys
import urllib.request
from http.server import BaseHTTPRequestHandler


class _Http(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = f"{sys.argv[4]} for {self.headers.get('X-Raftreg-Source', 'nobody')}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class _Tcp(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(f"{sys.argv[4]}\n".encode())


async def _by_aiohttp() -> str:
    import aiohttp  # noqa: PLC0415  # the servers start faster without it

    async with aiohttp.ClientSession() as session, session.get("http://api/") as response:
        return await response.text()


def _greeting(name: str) -> str:
    with socket.create_connection((name, 5432)) as connection:
        return connection.makefile().readline()


def _output(*command: str) -> str:
    return subprocess.check_output(command, text=True)


def _call() -> None:
    fetch = "fetch('http://api/').then(r => r.text()).then(t => process.stdout.write(t))"
    results = {
        "curl": _output("curl", "-sS", "http://api/"),
        "urllib": urllib.request.urlopen("http://api.service.consul/").read().decode(),
        "aiohttp": asyncio.run(_by_aiohttp()),
        "node": _output("node", "--no-warnings", "-e", fetch),
        "own port": _output("curl", "-sS", "http://api:8080/"),
        "subset": _output("curl", "-sS", "http://v2.api/"),
        "outside": _output("curl", "-sS", "http://outside.example/"),
        "orders-db": _greeting("orders-db"),
        "users-db": _greeting("users-db"),
    }
    sys.stdout.writelines(f"{name}: {result}" for name, result in results.items())


if __name__ == "__main__":
    if sys.argv[1] == "call":
        _call()
    else:
        handler = _Http if sys.argv[1] == "http" else _Tcp
        socketserver.ThreadingTCPServer.allow_reuse_address = True
        socketserver.ThreadingTCPServer((sys.argv[2], int(sys.argv[3])), handler).serve_forever()
