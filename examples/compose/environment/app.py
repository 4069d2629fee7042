"""Serves the sum of all orders."""

import subprocess
from http.server import BaseHTTPRequestHandler, HTTPServer


class Revenue(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        total = subprocess.check_output(["psql", "-Atc", "SELECT sum(amount) FROM orders"])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(total)


HTTPServer(("", 8000), Revenue).serve_forever()
