"""An OIDC provider on loopback with the authorization code flow. It logs in one person, and asks for no password."""

import contextlib
import json
import secrets
import ssl
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

from claviger_tests import base64url
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

CLIENT_ID = "claviger-client"
CLIENT_SECRET = "not-secret"
REDIRECT_URI = "http://127.0.0.1:10000"


class OidcProvider(ThreadingHTTPServer):
    def __init__(self, certificate: Path, key: Path):
        super().__init__(("127.0.0.1", 0), OidcHandler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        self.socket = context.wrap_socket(self.socket, server_side=True)

        self.url = f"https://localhost:{self.server_port}"
        self.signing_key = rsa.generate_private_key(65537, 2048)
        # The claims of the person at the browser. None leaves a claim out.
        self.person: dict[str, object] = {}
        self.tokens_by_code: dict[str, str] = {}

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        threading.Thread(target=self.serve_forever).start()
        try:
            yield
        finally:
            self.shutdown()
            self.server_close()

    def sign_token(self, nonce: str, scopes: list[str]) -> str:
        now = int(time.time())
        header = dict(alg="RS256", kid="only")
        claims = dict(iss=self.url, aud=CLIENT_ID, sub="4711", iat=now, exp=now + 300, nonce=nonce)
        claims |= {name: value for name, value in self.person.items() if value is not None}
        # Some providers send the groups only to a client that asks for them.
        if "groups" not in scopes:
            claims.pop("groups", None)

        message = ".".join(base64url(json.dumps(part).encode()) for part in (header, claims))
        signature = self.signing_key.sign(message.encode(), padding.PKCS1v15(), hashes.SHA256())
        return f"{message}.{base64url(signature)}"


class OidcHandler(BaseHTTPRequestHandler):
    server: OidcProvider

    def do_GET(self) -> None:
        request = urlsplit(self.path)
        url = self.server.url

        if request.path == "/.well-known/openid-configuration":
            self.send_json(issuer=url, jwks_uri=f"{url}/keys", authorization_endpoint=f"{url}/authorize", token_endpoint=f"{url}/token")
        elif request.path == "/keys":
            modulus = self.server.signing_key.public_key().public_numbers().n
            self.send_json(keys=[dict(kty="RSA", kid="only", n=base64url(modulus.to_bytes(256)), e="AQAB")])
        elif request.path == "/authorize":
            self.authorize(dict(parse_qsl(request.query)))
        else:
            self.send_error(404)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        form = dict(parse_qsl(body.decode()))
        assert form["client_secret"] == CLIENT_SECRET

        self.send_json(id_token=self.server.tokens_by_code.pop(form["code"]), access_token="unused", token_type="Bearer")

    def authorize(self, query: dict[str, str]) -> None:
        assert query["client_id"] == CLIENT_ID
        assert query["redirect_uri"] == REDIRECT_URI

        code = secrets.token_hex()
        self.server.tokens_by_code[code] = self.server.sign_token(query["nonce"], query["scope"].split())

        self.send_response(302)
        self.send_header("Location", f"{REDIRECT_URI}?{urlencode(dict(code=code, state=query['state']))}")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def send_json(self, **fields: object) -> None:
        body = json.dumps(fields).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
