"""The programs `web` and `api`, and customers who print each result. Runs on a host."""

import sys
import time
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

API_PORT, EDGE_PORT = 9191, 8480


def call(port, method, host):
    """Return the status and the text of a response; 599 if there is none."""
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, "/", headers={"Host": host})
        response = connection.getresponse()
        return response.status, response.read().decode().strip()
    except (OSError, HTTPException) as error:
        return 599, repr(error)
    finally:
        connection.close()


class Handler(BaseHTTPRequestHandler):
    """`api` responds with its name and version, and `web` with the response of `api`."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        """Respond to a request without a body."""
        name = sys.argv[1]
        status, text = call(API_PORT, self.command, "api") if name == "web" else (200, name)
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        """Respond as to GET. The mesh does not retry a POST, so no retry hides its failure."""
        self.do_GET()


if __name__ == "__main__":
    while sys.argv[1] == "customers":
        for verb in ("GET", "POST"):
            print(verb, *call(EDGE_PORT, verb, "shop.example.com"), flush=True)  # noqa: T201
            time.sleep(0.01)  # noqa: TID251 - the pace of the customers
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
