"""Rows for logins, for calls on the caller's own token, and for the paths under sys/, on both ports."""

import functools

from claviger_tests import APP
from claviger_tests.jwt_issuer import JwtIssuer
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from parity.table import MOUNT, Row, Server

NO_POLICIES = "Rights belong to the identity, so a token has no policies and no metadata of its own."
NOT_STORED = "A token records only its credential and its end. A renewal cannot change that end, and only deleting the credential revokes it."
NO_WEAKER_TOKEN = "A child has all rights of its parent, so a restriction is refused rather than ignored."
WRONG_LOGIN = "Every refused credential gets 403, as released."
NO_AUTH_MOUNTS = "Any mount accepts a login, and the credential alone decides the rights."
LAST_RENEWAL = "Always the present time, because node-vault-client adds the remaining lifetime to it."
RELEASED_FIELD = "Released versions send this field, and clients ignore it."
ONLY_TENANTS = "The mounts are the tenants."
CERTIFICATE_DECIDES = "On this port the certificate identifies the caller. The token is a fixed string that never ends."
NOT_OUR_FAULT = "OpenBao reports this wrong request as an internal error, which clients retry."
EXPLAINED = "Claviger gives a reason, where OpenBao's list of errors is empty."
NO_POLICY_FOR_POST = "OpenBao's default policy allows only GET here. Claviger has no policies."
NOT_SERVED = "`claviger credential` manages credentials."

LOOKUP, RENEW, CREATE, REVOKE = (f"/auth/token/{name}" for name in ("lookup-self", "renew-self", "create", "revoke-self"))
APPROLE = "/auth/approle/login"
NO_TOKEN = {"X-Vault-Token": None}

AUTH_RANDOM = "auth.client_token", "auth.accessor", "auth.entity_id", "auth.lease_duration"
AUTH_DIFFERS = {"auth.*policies": NO_POLICIES, "auth.metadata*": NO_POLICIES}
LOOKUP_RANDOM = tuple(f"data.{name}" for name in ("id", "accessor", "display_name", "entity_id", "*_time", "last_renewal", "ttl", "creation_ttl"))
LOOKUP_DIFFERS = {"data.policies": NO_POLICIES, "data.meta*": NO_POLICIES}
STATUS_RANDOM = "version", "server_time_utc", "cluster_name", "cluster_id"


@functools.cache
def access_key(server: Server) -> dict[str, str]:
    """The fields of an AppRole login."""
    if not server.is_old:
        key = server.host.access_key()
        return dict(role_id=key["id"], secret_id=key["secret"])

    server.post("/sys/auth/approle", type="approle")
    server.post("/sys/policies/acl/creator", policy='path "auth/token/create" { capabilities = ["update"] }')
    server.post("/auth/approle/role/app", token_policies=["creator"], token_ttl="1h")
    role_id = server.send("GET", "/auth/approle/role/app/role-id").body["data"]["role_id"]
    return dict(role_id=role_id, secret_id=server.post("/auth/approle/role/app/secret-id")["secret_id"])


def approle(**changes: object):
    return lambda server: access_key(server) | changes


def log_in(server: Server) -> str:
    return server.send("POST", APPROLE, access_key(server)).body["auth"]["client_token"]


def token_after(path: str):
    def make(server: Server) -> str:
        token = log_in(server)
        server.send("POST", path, headers={"X-Vault-Token": token})
        return token

    return make


def endless_token(server: Server) -> str:
    return server.token if server.is_old else server.host.access_key(APP, "--expires", "never")["token"]


@functools.cache
def trust_issuer(old: Server) -> JwtIssuer:
    issuer = JwtIssuer(old.other.host, "parity")
    issuer.subject("app")

    public_key = issuer.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    old.post("/sys/auth/jwt", type="jwt")
    old.post("/auth/jwt/config", jwt_validation_pubkeys=[public_key], default_role="app")
    old.post("/auth/jwt/role/app", role_type="jwt", user_claim="sub", bound_subject="app", bound_audiences=["claviger"])
    return issuer


def jwt(**claims: object):
    return lambda server: trust_issuer(server.old).sign(**dict(sub="app") | claims)


@functools.cache
def certificate_port(server: Server) -> Server:
    if not server.is_old:
        port = Server(server.host.url, "certificate", is_old=False, host=server.host, ca=server.host.ca)
        port.session.cert = server.host.cert, server.host.key
        return port

    certificate, key = server.host.folder / "bao.crt", server.host.folder / "bao.key"
    for mount in ("cert", "fleet"):
        server.post(f"/sys/auth/{mount}", type="cert")
        server.post(f"/auth/{mount}/certs/app", certificate=certificate.read_text())

    port = Server(f"https://127.0.0.1:{server.host.tls_port}", server.token, is_old=True, host=server.host, ca=str(certificate))
    port.session.cert = str(certificate), str(key)
    port.session.get_adapter(port.url).poolmanager.connection_pool_kw["assert_hostname"] = "bao.example.org"
    return port


def log_in_with_certificate(port: Server) -> str:
    return port.send("POST", "/auth/cert/login").body["auth"]["client_token"]


def issued(path: str, body: object = None, differs: dict[str, str] | None = None, **more) -> Row:
    """A row that both servers answer with a token."""
    return Row(path, body, AUTH_DIFFERS | (differs or {}), **dict(random=AUTH_RANDOM) | more)


LOGGED_IN = {"X-Vault-Token": log_in}
LOGINS = [
    issued(APPROLE, approle(), headers=NO_TOKEN),
    issued(APPROLE, approle(), headers=NO_TOKEN, method="PUT"),
    issued(APPROLE, approle(), headers={"X-Vault-Token": "of an earlier login"}),
    issued(APPROLE, approle(ReturnedLoginAuthInfo=None, unknown=1), headers=NO_TOKEN),
    Row(APPROLE, approle(secret_id="wrong"), {"400 -> 403": WRONG_LOGIN}, headers=NO_TOKEN),
    Row(APPROLE, approle(role_id="wrong"), {"400 -> 403": WRONG_LOGIN}, headers=NO_TOKEN),
    Row(APPROLE, approle(secret_id=None), headers=NO_TOKEN),
    Row(APPROLE, approle(secret_id=""), headers=NO_TOKEN),
    Row(APPROLE, approle(role_id=["a"]), {"500 -> 400": NOT_OUR_FAULT}, headers=NO_TOKEN),
    Row(APPROLE, {}, {"500 -> 400": NOT_OUR_FAULT}, headers=NO_TOKEN),
    Row(APPROLE, b"{", headers=NO_TOKEN),
    Row(APPROLE, None, {"500 -> 405": NOT_OUR_FAULT}, "GET", LOGGED_IN),
    Row(APPROLE, None, {"500 -> 403": NOT_OUR_FAULT}, "GET", NO_TOKEN),
    Row("/auth/unknown/login", approle(), {"403 -> 200": NO_AUTH_MOUNTS}, headers=NO_TOKEN),
    issued("/auth/jwt/login", dict(role="app", jwt=jwt()), headers=NO_TOKEN),
    issued("/auth/jwt/login", dict(jwt=jwt()), headers=NO_TOKEN),
    Row("/auth/jwt/login", dict(role="unknown", jwt=jwt()), {"400 -> 200": NO_AUTH_MOUNTS}, headers=NO_TOKEN),
    Row("/auth/jwt/login", dict(role="app"), headers=NO_TOKEN),
    *(
        Row("/auth/jwt/login", dict(role="app", jwt=wrong), {"400 -> 403": WRONG_LOGIN}, headers=NO_TOKEN)
        for wrong in (jwt(sub="other"), jwt(aud="other"), jwt(exp=1_000), "a.b.c")
    ),
]

OWN_TOKEN = [
    Row(LOOKUP, None, LOOKUP_DIFFERS | {"data.last_renewal*": LAST_RENEWAL}, "GET", LOGGED_IN, LOOKUP_RANDOM),
    Row(LOOKUP, None, LOOKUP_DIFFERS, "GET", {"X-Vault-Token": token_after(RENEW)}, LOOKUP_RANDOM),
    Row(LOOKUP, None, {"403 -> 200": NO_POLICY_FOR_POST}, headers=LOGGED_IN),
    *(Row(LOOKUP, None, LOOKUP_DIFFERS, method, {"X-Vault-Token": endless_token}, LOOKUP_RANDOM) for method in ("GET", "POST")),
    *(
        Row(path, headers={"X-Vault-Token": token})
        for path in (LOOKUP, RENEW, CREATE, REVOKE) for token in (None, "", "wrong", "hvs.CAESIJ")
    ),
    Row(LOOKUP, None, {"403 -> 200": NOT_STORED}, "GET", {"X-Vault-Token": token_after(REVOKE)}),
    *(issued(RENEW, body, headers=LOGGED_IN) for body in (None, dict(increment=0), dict(increment="2h"), dict(increment=""))),
    Row(RENEW, dict(increment=60), AUTH_DIFFERS | {"auth.lease_duration": NOT_STORED}, headers=LOGGED_IN, random=AUTH_RANDOM[:3]),
    *(Row(RENEW, dict(increment=wrong), headers=LOGGED_IN) for wrong in ("soon", -1, [1])),
    Row(RENEW, None, {"400 -> 200": NOT_STORED}, headers={"X-Vault-Token": endless_token}),
    Row(REVOKE, headers=LOGGED_IN),
    *(Row(path, method=method) for path in (RENEW, CREATE, REVOKE) for method in ("GET", "DELETE")),
    Row(LOOKUP, method="DELETE"),
    Row("/auth/token/unknown"),
    Row("/auth/token/lookup", dict(token=log_in), {"200 -> 404": NOT_SERVED}),
    Row("/auth/token/create-orphan", None, {"200 -> 404": NOT_SERVED}),
]

CHILDREN = [
    *(
        issued(CREATE, body, headers=LOGGED_IN)
        for body in (
            None, dict(ttl="20m"), dict(ttl=600), dict(ttl="0"), dict(ttl="1d"), dict(lease="10m"), dict(explicit_max_ttl="10m"),
            dict(display_name="terraform", meta=dict(a="b"), policies=[], num_uses=0, no_parent=False, renewable=True, type="service"),
        )
    ),
    issued(CREATE, dict(renewable=False), {"auth.renewable": NOT_STORED}, headers=LOGGED_IN),
    issued(CREATE, dict(type="batch"), {"auth.renewable": NOT_STORED, "auth.token_type": NOT_STORED}, headers=LOGGED_IN),
    *(
        Row(CREATE, body, headers=LOGGED_IN)
        for body in (
            dict(ttl="soon"), dict(ttl=-1), dict(type="other"), dict(num_uses=-1), dict(renewable="maybe"), dict(policies=["root"]),
            dict(id="mine"), dict(no_parent=True), dict(period="1h"), dict(entity_alias="other"),
        )
    ),
    *(Row(CREATE, body, {"200 -> 400": NO_WEAKER_TOKEN}, headers=LOGGED_IN) for body in (dict(policies=["default"]), dict(num_uses=1))),
]

WITH_CERTIFICATE = [
    *(
        issued(f"/auth/{mount}/login", body, headers=NO_TOKEN, random=AUTH_RANDOM[:3], via=certificate_port)
        for mount, body in (("cert", None), ("cert", dict(name="app")), ("fleet", None))
    ),
    *(
        issued(RENEW, body, headers={"X-Vault-Token": log_in_with_certificate}, random=AUTH_RANDOM[:3], via=certificate_port)
        for body in (dict(increment=60), dict(increment="1h"))
    ),
    issued(CREATE, dict(ttl="20m"), random=AUTH_RANDOM[:3], via=certificate_port),
    Row(
        LOOKUP, None, LOOKUP_DIFFERS | {"data.expire_time": CERTIFICATE_DECIDES, "data.renewable": CERTIFICATE_DECIDES},
        "GET", {"X-Vault-Token": log_in_with_certificate}, LOOKUP_RANDOM, via=certificate_port,
    ),
    Row(LOOKUP, None, {"403 -> 200": CERTIFICATE_DECIDES}, "GET", {"X-Vault-Token": "wrong"}, via=certificate_port),
    Row(APPROLE, dict(role_id="a", secret_id="b"), via=certificate_port),
    Row(REVOKE, headers={"X-Vault-Token": log_in_with_certificate}, via=certificate_port),
    Row(RENEW, method="GET", via=certificate_port),
]


def list_status_rows(**port) -> list[Row]:
    health = dict.fromkeys(("type", "performance_standby"), RELEASED_FIELD)
    leader = dict.fromkeys(("is_self", "leader_address"), RELEASED_FIELD)
    seal = dict.fromkeys(("standby", "performance_standby", "server_time_utc"), RELEASED_FIELD)
    mounts = {f"{prefix}{mount}/": ONLY_TENANTS for prefix in ("", "data.") for mount in ("cubbyhole", "identity", "secret", "sys")}
    about_mount = tuple(f"*{MOUNT}/.{name}" for name in ("accessor", "description", "uuid", "running_plugin_version"))
    return [
        *(
            Row(f"/sys/health{query}", None, health, "GET", NO_TOKEN, STATUS_RANDOM, **port)
            for query in ("", "?standbyok=true", "?sealedcode=299&uninitcode=299&standbycode=299", "?activecode=299", "?unknown")
        ),
        Row("/sys/health?activecode=204", method="GET", **port),
        *(Row(f"/sys/health?{query}", None, {"errors": EXPLAINED}, "GET", **port) for query in ("activecode=fine", "sealedcode=")),
        Row("/sys/health", method="HEAD", **port),
        Row("/sys/seal-status", None, seal, "GET", NO_TOKEN, STATUS_RANDOM + ("type", "t", "n", "*_date", "storage_type"), **port),
        Row("/sys/leader", None, leader, "GET", NO_TOKEN, **port),
        Row("/sys/mounts", None, mounts, "GET", random=about_mount, **port),
        *(Row(f"/sys/{name}", None, {"errors": EXPLAINED}, **port) for name in ("health", "seal-status", "leader")),
        Row("/sys/mounts", **port),
        Row(f"/sys/mounts/{MOUNT}", dict(type="transit"), {"400 -> 204": ONLY_TENANTS}, **port),
        Row("/sys/mounts/other", dict(type="unknown"), **port),
        Row(f"/sys/mounts/{MOUNT}", None, {"200 -> 404": ONLY_TENANTS}, "GET", **port),
    ]


ROWS = [
    *LOGINS, *OWN_TOKEN, *CHILDREN, *WITH_CERTIFICATE, *list_status_rows(), *list_status_rows(via=certificate_port),
    Row("/sys/mounts", method="GET", headers=NO_TOKEN),
]
