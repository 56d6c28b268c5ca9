"""The identities, key names and sample data that most tests use."""

import os

# The trust domain of `clavigerd dev`.
DOMAIN = "dev.claviger"
APP = f"spiffe://{DOMAIN}/claviger/service/app"
KEYS = "tenants/default/keys"
P256 = "ec_sign_p256_sha256"
DATA = b"release 1.0"


def new_key_name() -> str:
    return f"{KEYS}/k{os.urandom(6).hex()}"


def new_tenant_name() -> str:
    return "t" + os.urandom(4).hex()
