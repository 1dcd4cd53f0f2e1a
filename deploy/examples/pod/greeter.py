"""A service that knows nothing of the mesh. It greets the caller that its sidecar names."""

import os
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Greeter(BaseHTTPRequestHandler):
    """Answers every GET."""

    def do_GET(self) -> None:
        """Send the greeting."""
        body = f"{os.environ['NAME']} greets {self.headers['X-Raftreg-Source']}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


# On loopback, so that no caller can go past the sidecar.
with ThreadingHTTPServer(("127.0.0.1", 8080), Greeter) as server:
    server.daemon_threads = False  # open requests are finished at the end
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever()
