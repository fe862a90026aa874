"""An HTTP endpoint that appends the body of each POST to a file: endpoint.py HOST PORT FILE."""

import http.server
import os
import random
import sys
import time


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        length = int(self.headers["content-length"])
        body = self.rfile.read(length)
        # Most kills should hit a request that is read but not stored.
        time.sleep(0.01)
        is_stored = len(body) == length and random.random() > 0.05
        if is_stored:
            # The line break ends a line that a kill has cut.
            os.write(stored, b"\n" + body)
        self.send_response(200 if is_stored else 503)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


stored = os.open(sys.argv[3], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
