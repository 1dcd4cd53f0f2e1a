"""A service that starts slowly and dies at SIGTERM, and its customers. Runs on the hosts."""

import json
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    """Responds with the server's port."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        """Respond slowly, so that a stop meets open requests."""
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(0.05)  # noqa: TID251 - a slow peer
        self.send_response_only(200)
        self.send_header("Content-Length", "4")
        self.end_headers()
        self.wfile.write(sys.argv[1].encode())

    def do_POST(self):
        """Respond as to GET."""
        self.do_GET()


def call(method):
    """Send requests until the file `done` exists; count the results."""
    results, connection = Counter(), HTTPConnection("127.0.0.1", 9191, timeout=30)
    while not Path("done").exists():
        try:
            connection.request(method, "/", b"order" if method == "POST" else None)
            response = connection.getresponse()
            results[f"{method} {response.status} {response.read().decode()}"] += 1
        except (OSError, HTTPException) as error:
            results[repr(error)] += 1
            connection.close()
    return results


if __name__ == "__main__":
    if sys.argv[1] == "call":
        with ThreadPoolExecutor(4) as pool:
            json.dump(sum(pool.map(call, ["GET", "POST"] * 2), Counter()), sys.stdout)
    else:
        time.sleep(2)  # noqa: TID251 - a slow start
        ThreadingHTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
