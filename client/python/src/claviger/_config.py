"""The configuration of a client: the addresses of the nodes, its files, and its deadline."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from ._errors import ConfigError

ADDRESSES_MAX = 64
DEADLINE_SECONDS_MAX = 600

StrPath = str | os.PathLike[str]


@dataclass(frozen=True, kw_only=True)
class Config:
    """Where the nodes are, and who the caller is: give `cert` with `key_file`, or else `token_file`."""

    addr: str
    """`host:port,host:port`. Addresses after a semicolon are far: they are asked only while no near node answers."""
    ca: StrPath
    """The authority of the nodes' certificates, in PEM."""
    cert: StrPath | None = None
    key_file: StrPath | None = field(default=None, repr=False)  # by mistake, these two may hold the secret itself
    token_file: StrPath | None = field(default=None, repr=False)
    tenant: str = "default"
    """The tenant of short key names."""
    deadline: float = 10.0
    """The longest time of one call with all its repetitions, in seconds."""
    domain: str | None = None
    """The trust domain that nodes must belong to. None accepts each domain of the authority."""

    def __post_init__(self) -> None:
        parse_addresses(self.addr)
        if not self.ca:
            raise ConfigError("no authority is named: set CLAVIGER_CA to the file with its certificate")

        if self.token_file and (self.cert or self.key_file):
            raise ConfigError(
                "both a certificate and a token are configured: "
                "unset CLAVIGER_TOKEN_FILE, or CLAVIGER_CERT and CLAVIGER_KEY_FILE"
            )
        if not self.token_file and not (self.cert and self.key_file):
            raise ConfigError("set both CLAVIGER_CERT and CLAVIGER_KEY_FILE, or else CLAVIGER_TOKEN_FILE")

        if not 0 < self.deadline <= DEADLINE_SECONDS_MAX:
            raise ConfigError("the deadline must be above 0 and at most 600 s; CLAVIGER_DEADLINE_MS is in milliseconds")

    @classmethod
    def from_env(cls, env: Mapping[str, str] = os.environ) -> Config:
        """Reads the `CLAVIGER_*` variables, as the command `claviger` does. An empty variable counts as unset."""
        deadline_ms = env.get("CLAVIGER_DEADLINE_MS", "").strip() or "10000"
        if not re.fullmatch("[0-9]{1,9}", deadline_ms):
            raise ConfigError("CLAVIGER_DEADLINE_MS must be a number of milliseconds, from 1 to 600000")

        return cls(
            addr=env.get("CLAVIGER_ADDR", ""),
            ca=env.get("CLAVIGER_CA", ""),
            cert=env.get("CLAVIGER_CERT") or None,
            key_file=env.get("CLAVIGER_KEY_FILE") or None,
            token_file=env.get("CLAVIGER_TOKEN_FILE") or None,
            tenant=env.get("CLAVIGER_TENANT") or "default",
            deadline=int(deadline_ms) / 1000,
        )


def parse_addresses(text: str) -> tuple[list[str], list[str]]:
    """The near and the far addresses, each only once."""
    # A list such as ["a:1", "b:2"]. An IPv6 address also begins with a bracket, but ends with its port.
    if in_brackets := re.fullmatch(r"\[(.*)\]", text.strip(), re.DOTALL):
        text = re.sub("[\"']", " ", in_brackets[1])

    near: list[str] = []
    far: list[str] = []
    for region, listed in zip((near, far), text.split(";", 1), strict=False):
        for part in listed.split(","):
            address = part.strip().removeprefix("https://")
            if not address or address in near or address in far:
                continue
            match = re.fullmatch(r"(?:[\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})", address, re.ASCII)
            if not match or not 0 < int(match[1]) < 65536:
                raise ConfigError(f"CLAVIGER_ADDR: {address!r} is not an address of the form host:port")
            region.append(address)
            if len(near) + len(far) > ADDRESSES_MAX:
                raise ConfigError(f"CLAVIGER_ADDR names more than {ADDRESSES_MAX} nodes")
    if not near:
        raise ConfigError("no near node is named: set CLAVIGER_ADDR to host:port,host:port")
    return near, far
