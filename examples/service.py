#!/usr/bin/env python3
"""A plugin in any language is an HTTP service. This one authenticates clients, receives events and sets settings.

    BIFRUST_API=http://127.0.0.1:8091 BIFRUST_API_KEY=... WEBHOOK_SECRET=... ./service.py accounts.json 8000

accounts.json stands for your database:

    {"acme": {"settings": {"MaxInflight": 16}, "users": {"pump-7": "its password"}}}

docs/integrating/plugins.md has the broker's config, and /openapi.json on its API port has the formats.
"""

import hashlib
import hmac
import json
import os
import sys
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# A signature older than this may be a replay.
SIGNATURE_SECONDS = 300
BODY_BYTES_MAX = 1 << 20


def answer(accounts: Json, check: Json) -> Json:
    """Decides about one client. Its rules are in the answer, so the broker asks nothing about its topics."""
    expected = accounts.get(check["tenant"], {}).get("users", {}).get(check["user"])
    if check["action"] != "connect" or expected is None:
        return {"result": "ignore", "reason": "no such user"}
    if not hmac.compare_digest((check["password"] or "").encode(), expected.encode()):
        return {"result": "deny", "reason": "wrong password"}
    return {"result": "allow", "tenant": check["tenant"], "publish": ["devices/%u/#"], "subscribe": ["commands/%u/#"]}


def is_signed(header: str, body: bytes) -> bool:
    """Whether the header bifrust-signature is recent, and made with the webhook's secret."""
    seconds, _, signature = header.removeprefix("t=").partition(",v1=")
    expected = hmac.new(os.environ["WEBHOOK_SECRET"].encode(), f"{seconds}.".encode() + body, hashlib.sha256)
    is_right = hmac.compare_digest(signature.encode(), expected.hexdigest().encode())
    return is_right and abs(time.time() - int(seconds)) < SIGNATURE_SECONDS


def call_api(method: str, path: str, body: Json) -> None:
    headers = {"authorization": f"Bearer {os.environ['BIFRUST_API_KEY']}"}
    request = urllib.request.Request(
        os.environ["BIFRUST_API"] + path, json.dumps(body).encode(), headers, method=method
    )
    urllib.request.urlopen(request, timeout=20).close()


def push_settings(accounts: Json) -> None:
    """The broker stores settings on all its nodes, so it never has to wait for this service to get them."""
    for tenant, account in accounts.items():
        changes = {"settings": account.get("settings", {})}
        try:
            call_api("POST", "/v1/tenants", {"name": tenant, **changes})
        except urllib.error.HTTPError as error:
            if error.code != 409:  # The tenant exists.
                raise
            call_api("PATCH", f"/v1/tenants/{tenant}", changes)


def handler(accounts: Json) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"  # The broker keeps its connections open.
        disable_nagle_algorithm = True

        def do_POST(self) -> None:
            length = int(self.headers.get("content-length", 0))
            if not 0 <= length <= BODY_BYTES_MAX:
                self.send_error(413)
                return
            body = self.rfile.read(length)
            if self.path == "/auth":
                self.reply({"results": [answer(accounts, check) for check in json.loads(body)["checks"]]})
            elif self.path == "/events" and is_signed(self.headers.get("bifrust-signature", ""), body):
                # An event may arrive twice; `stream` and `seq` identify it.
                sys.stdout.write("".join(json.dumps(event) + "\n" for event in json.loads(body)))
                sys.stdout.flush()
                self.reply({})
            else:
                self.send_error(403)

        def reply(self, content: Json) -> None:
            body = json.dumps(content).encode()
            self.send_response_only(200)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    return Handler


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    accounts = json.loads(Path(sys.argv[1]).read_bytes())
    server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), handler(accounts))
    push_settings(accounts)
    print(f"listening on port {server.server_port}", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
