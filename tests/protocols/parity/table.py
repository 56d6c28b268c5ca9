"""What a row of the table is, and how the answers of the two servers are compared."""

import base64
import fnmatch
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import requests

MOUNT = "transit"
# Each server creates such a key by itself, so only that server can check the key's values.
CREATED_PREFIX = "new-"
ABSENT = "(absent)"


@dataclass
class Answer:
    status: int
    # None if the body is not JSON.
    body: Any


class Server:
    """One of the two servers, with a token that has all rights in the mount."""

    other: "Server"

    def __init__(self, url: str, token: str, is_old: bool, host: Any, ca: str | bool = True):
        self.url = url
        self.token = token
        self.is_old = is_old
        # The OldServer or the Node.
        self.host = host
        self.ca = ca

        self.session = requests.Session()
        self.session.trust_env = False

    @property
    def old(self) -> "Server":
        return self if self.is_old else self.other

    def send(self, method: str, path: str, body: object = None, headers: dict | None = None) -> Answer:
        """A path that begins with `/` is below /v1, and any other below the mount. A header that is None is left out."""
        url = f"{self.url}/v1{path}" if path.startswith("/") else f"{self.url}/v1/{MOUNT}/{path}"
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        headers = {"X-Vault-Token": self.token} | (headers or {})
        answer = self.session.request(method, url, data=data, headers=headers, verify=self.ca, allow_redirects=False, timeout=120)

        try:
            return Answer(answer.status_code, answer.json())
        except ValueError:
            return Answer(answer.status_code, None)

    def post(self, path: str, **body: object) -> dict:
        """The field `data`, or nothing after a refusal."""
        return (self.send("POST", path, body).body or {}).get("data") or {}


@dataclass
class Row:
    """One request. A function in `path`, `body` or `headers` is called with each server, and gives the value for that server.

    `differs` maps each place where the answers differ to the reason. A place is `400 -> 200` for the statuses of the old and the new
    server, or a pattern for the path of a field, such as `data.keys.*`. `random` has patterns of fields that need only the same type.
    """

    path: str | Callable[[Server], str]
    body: Any = None
    differs: dict[str, str] = field(default_factory=dict)
    method: str = "POST"
    headers: dict = field(default_factory=dict)
    random: tuple[str, ...] = ()
    # Gives another port of the same server.
    via: Callable[[Server], Server] = field(default=lambda server: server)

    def __str__(self) -> str:
        return f"{self.method} {self.path} {self.body!r:.200} {self.headers or ''}"


class Stored:
    """A ciphertext, signature or HMAC that the old server has made. `edit` changes it."""

    FIELDS = dict(encrypt="ciphertext", sign="signature", hmac="hmac")

    def __init__(self, path: str, edit: Callable[[str], str] = str, **body: object):
        self.path = path
        self.edit = edit
        self.body = body
        self.values: dict[Server, str] = {}

    def __call__(self, server: Server) -> str:
        maker = server if CREATED_PREFIX in self.path else server.old
        if maker not in self.values:
            self.values[maker] = maker.post(self.path, **self.body)[self.FIELDS[self.path.split("/")[0]]]
        return self.edit(self.values[maker])

    def __repr__(self) -> str:
        return f"<{self.path} {self.body!r:.80}{'' if self.edit is str else ' edited'}>"


def resolve(value: Any, server: Server) -> Any:
    if callable(value):
        return value(server)
    if isinstance(value, dict):
        return {name: resolve(one, server) for name, one in value.items()}
    if isinstance(value, list):
        return [resolve(one, server) for one in value]
    return value


def find_differences(row: Row, old: Server) -> dict[str, str]:
    """Sends the row to both servers. Returns what each of them answered, for each place that differs."""
    first, second = (ask(row, server) for server in (old, old.other))
    if first.status != second.status:
        return {f"{first.status} -> {second.status}": f"{first.body!r:.300} / {second.body!r:.300}"}

    differences = {}
    for place, old_value, new_value in pair_fields("", first.body, second.body):
        if matches(place, row.random):
            old_value, new_value = type(old_value), type(new_value)
        elif re.search(r"(^|\.)errors?$", place):
            old_value, new_value = (value if value == ABSENT else bool(value) for value in (old_value, new_value))

        if (type(old_value), old_value) != (type(new_value), new_value):
            differences[place] = f"{old_value!r:.200} / {new_value!r:.200}"
    return differences


def matches(place: str, patterns: Any) -> bool:
    return any(fnmatch.fnmatchcase(place, pattern) for pattern in patterns)


def pair_fields(place: str, old: Any, new: Any) -> Iterator[tuple[str, Any, Any]]:
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new) and place.endswith("batch_results"):
        old, new = dict(enumerate(old)), dict(enumerate(new))
    if not (isinstance(old, dict) and isinstance(new, dict)):
        yield place, old, new
        return

    for name in old | new:
        yield from pair_fields(f"{place}.{name}".lstrip("."), old.get(name, ABSENT), new.get(name, ABSENT))


def ask(row: Row, server: Server) -> Answer:
    """In the answer, each random value is replaced by what it proves to be."""
    server = row.via(server)
    path = resolve(row.path, server)
    body = resolve(row.body, server)
    answer = server.send(row.method, path, body, resolve(row.headers, server))
    if not isinstance(answer.body, dict):
        return answer

    # Warnings are advice for people, and each server has its own.
    answer.body.pop("warnings", None)

    data = answer.body.get("data")
    request = body if isinstance(body, dict) else {}
    if path.startswith("/") or not isinstance(data, dict):
        return answer

    if "batch_results" not in data:
        replace_random_values(server, path, request, data)
        return answer

    shared = {name: value for name, value in request.items() if path.startswith("sign/") and name != "batch_input"}
    for item, result in zip(request["batch_input"], data["batch_results"]):
        replace_random_values(server, path, shared | (item or {}), result)
    return answer


def replace_random_values(server: Server, path: str, request: dict, data: dict) -> None:
    route, *rest = path.split("?")[0].strip("/").split("/")
    if route == "random":
        data["random_bytes"] = len(data["random_bytes"]), bool(re.fullmatch("[0-9a-f]{16,}", data["random_bytes"]))
        return

    is_created = CREATED_PREFIX in path
    checker = server if is_created else server.other

    if "ciphertext" in data and (is_created or "convergent" not in path or route == "datakey"):
        data["ciphertext"] = open_ciphertext(checker, rest[-1], request, data)
    if "signature" in data:
        data["signature"] = check_signature(checker, "/".join(rest), request, data["signature"])
    if "hmac" in data and is_created:
        data["hmac"] = data["hmac"][:9], len(data["hmac"])

    if isinstance(data.get("keys"), dict):
        data["keys"] = {number: describe_version(version, path) for number, version in data["keys"].items()}


def open_ciphertext(checker: Server, key: str, request: dict, data: dict) -> tuple:
    """The prefix, the length, and the plaintext. A data key is random, so only its length counts."""
    ciphertext = data["ciphertext"]
    bound = {name: request[name] for name in ("context", "associated_data") if name in request}
    plaintext = checker.post(f"decrypt/{key}", ciphertext=ciphertext, **bound).get("plaintext")

    is_data_key = plaintext and "plaintext" not in request and "ciphertext" not in request
    if is_data_key:
        assert data.get("plaintext", plaintext) == plaintext
        plaintext = len(base64.b64decode(plaintext))
        if "plaintext" in data:
            data["plaintext"] = plaintext
    return ciphertext[:9], len(ciphertext), plaintext


def check_signature(checker: Server, key_and_hash: str, request: dict, signature: str) -> object:
    """The prefix, whether it verifies, and whether it does with a salt as long as the digest. Ed25519 is not random."""
    if key_and_hash.startswith("ed25519"):
        return signature

    verify = lambda **more: checker.post(f"verify/{key_and_hash}", **request | more, signature=signature).get("valid")
    return signature[:9], verify(), "rsa" in key_and_hash and verify(salt_length="hash")


def describe_version(version: Any, path: str) -> Any:
    """A version's date counts in seconds. A version that each server has made has its own date and public key."""
    is_own = CREATED_PREFIX in path or "rotated" in path
    if not isinstance(version, dict):
        return type(version) if is_own else version

    if is_own:
        return version | dict(creation_time=None, public_key=len(version["public_key"]))
    return version | dict(creation_time=version["creation_time"][:19])
