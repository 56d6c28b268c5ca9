"""Tries to break each rule of the key policy through each protocol that can create, change or destroy a key."""

import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

import pytest
from claviger_tests import Member, Node, run, wait_until
from key_clients import NEW_KEY, Attempt, Clients
from kmip.core import enums
from kmip.core.enums import Operation as Op
from kmip_requests import create, on, register

pytestmark = pytest.mark.usefixtures("isolated")

DAY = 86400
RULES = dict(
    max_rotation_period="--max-rotation-period=90",
    allowed_algorithms="--allowed-algorithms=ec_sign_p384_sha384",
    forbid_exportable="--forbid-exportable",
    forbid_import="--forbid-import",
    require_hsm="--require-hsm",
    min_destroy_wait="--min-destroy-wait=45",
)


def days(count: int) -> dict:
    return dict(seconds=count * DAY)


def in_days(count: int) -> dict:
    return dict(seconds=int(time.time()) + count * DAY)


# The other protocols refuse exportable and imported keys under any policy, and cannot set the wait of a new key.
ATTEMPTS: dict[str, dict[str, Attempt]] = {
    "max_rotation_period": {
        "grpc never": lambda c: c.admin("key", "create", "new", "--rotate-every", "never"),
        "grpc longer": lambda c: c.admin("key", "create", "new", "--rotate-every", 91),
        "grpc off": lambda c: c.admin("key", "update", "shop.k", "--rotate-every", "never"),
        "grpc default": lambda c: c.admin("tenant", "set", "--rotate-every", 91),
        "transit never": lambda c: c.create_in_transit(auto_rotate_period=0),
        "transit longer": lambda c: c.configure_in_transit(auto_rotate_period=91 * DAY),
        "transit off": lambda c: c.configure_in_transit(auto_rotate_period=0),
        "aws longer": lambda c: c.kms.enable_key_rotation(KeyId="shop.k", RotationPeriodInDays=91),
        "aws off": lambda c: c.kms.disable_key_rotation(KeyId="shop.k"),
        "google longer": lambda c: c.create_in_google(rotation_period=days(91), next_rotation_time=in_days(1)),
        "google late start": lambda c: c.create_in_google(rotation_period=days(30), next_rotation_time=in_days(91)),
        "google put off": lambda c: c.update_in_google(next_rotation_time=in_days(91)),
        "google off": lambda c: c.update_in_google("rotation_period"),
    },
    "allowed_algorithms": NEW_KEY,
    "require_hsm": NEW_KEY,
    "forbid_exportable": {"grpc": lambda c: c.admin("key", "create", "new", "--exportable")},
    "forbid_import": {way: NEW_KEY[way] for way in ("grpc import", "kmip register")},
    "min_destroy_wait": {
        "grpc": lambda c: c.admin("key", "create", "new", "--destroy-after", 44),
        "grpc default": lambda c: c.admin("tenant", "set", "--destroy-after", 44),
        "google": lambda c: c.create_in_google(destroy_scheduled_duration=days(44)),
    },
}


@pytest.fixture
def clients(node: Node, tenant: str) -> Clients:
    wait_until("the cluster has its feature level", lambda: node.admin("key", "policy"))
    return Clients(node, tenant)


@pytest.fixture(params=["cluster", "tenant"])
def set_rules(request: pytest.FixtureRequest, clients: Clients) -> Iterator[Callable[..., object]]:
    admin = clients.admin if request.param == "tenant" else clients.node.admin
    yield lambda *flags: admin("key", "policy", *flags)
    off = "--max-rotation-period=0 --allowed-algorithms=any --forbid-exportable=false --forbid-import=false --require-hsm=false --min-destroy-wait=0"
    admin("key", "policy", *off.split())


@pytest.mark.parametrize("rule", RULES)
def test_each_attempt_is_refused_with_the_name_of_the_rule(clients: Clients, set_rules: Callable, rule: str):
    if "grpc import" in ATTEMPTS[rule]:
        clients.create_wrapping_key()
    set_rules(RULES[rule])
    list_keys = lambda: clients.admin("key", "list")["keys"]
    before = list_keys()

    for way, attempt in ATTEMPTS[rule].items():
        with pytest.raises(Exception, match=f"the key policy's rule {rule} "):
            attempt(clients)
            pytest.fail(f"{way} broke the rule")

    assert list_keys() == before
    assert clients.admin("object", "list")["objects"] == []


def test_a_key_without_a_period_gets_the_longest_one_through_each_protocol(clients: Clients):
    clients.admin("key", "policy", "--max-rotation-period=60", "--allowed-algorithms=aes_256_gcm", RULES["min_destroy_wait"])
    clients.admin("key", "create", "plain")
    clients.create_in_transit()
    clients.create_in_google()
    clients.kms.enable_key_rotation(KeyId=clients.kms.create_key()["KeyMetadata"]["KeyId"])
    clients.kmip(create())

    keys = [key for key in clients.admin("key", "list")["keys"] if not key["name"].endswith("shop.k")]
    assert [(key["rotation_period_seconds"], key["destroy_scheduled_seconds"]) for key in keys] == 4 * [(60 * DAY, 45 * DAY)]
    with pytest.raises(AssertionError, match="allowed_algorithms"):
        clients.kmip(create(bits=128))


def test_no_protocol_destroys_before_the_shortest_wait(clients: Clients):
    for name in ("grpc", "transit", "aws"):
        clients.admin("key", "create", name, "--destroy-after", 1)
    uid = clients.kmip(create())
    clients.admin("key", "policy", RULES["min_destroy_wait"], RULES["max_rotation_period"])

    clients.admin("key", "destroy", "grpc", "--all", "--yes")
    clients.transit.delete_key("transit", mount_point=clients.tenant)
    clients.kms.schedule_key_deletion(KeyId="aws", PendingWindowInDays=7)
    clients.google.destroy_crypto_key_version(name=f"{clients.ring}/cryptoKeys/k/cryptoKeyVersions/1")
    clients.kmip(on(uid, Op.DESTROY))

    times = [key["versions"][0]["destroy_time"] for key in clients.admin("key", "list")["keys"]]
    times.append(clients.admin("object", "list", "--destroyed")["destroyed"][0]["delete_time"])
    assert [round((datetime.fromisoformat(at) - datetime.now(UTC)).total_seconds() / DAY) for at in times] == 5 * [45]


def test_old_keys_keep_working_and_are_named_with_their_fix(clients: Clients):
    clients.admin("key", "create", "loose", "--exportable")
    clients.create_wrapping_key()
    clients.import_key("imported")
    uid = clients.kmip(create(bits=128))
    clients.admin("key", "policy", "--max-rotation-period=20", "--allowed-algorithms=aes_256_gcm", "--forbid-exportable", "--forbid-import")

    for name in ("loose", "imported"):
        clients.transit.create_key(name, mount_point=clients.tenant, auto_rotate_period=0)
        ciphertext = clients.transit.encrypt_data(name, plaintext="dGV4dA==", mount_point=clients.tenant)["data"]["ciphertext"]
        assert clients.transit.decrypt_data(name, ciphertext, mount_point=clients.tenant)["data"]["plaintext"] == "dGV4dA=="
    clients.kmip(on(uid, Op.GET))

    def list_violations() -> list[dict]:
        (line,) = (line for line in clients.node.admin("report")["lines"] if line["id"] == "key_policy_violations")
        return [row for row in line["details"] if clients.tenant in row["key"]]

    rows = list_violations()
    assert sorted((row["key"].split("/")[-1], row["rule"]) for row in rows) == sorted([
        ("loose", "forbid_exportable"), ("imported", "forbid_import"),
        ("shop.k", "max_rotation_period"), (uid, "allowed_algorithms"),
    ])
    doctor = clients.node.inspect("doctor")
    assert all(row["fix"] in doctor.stdout for row in rows), doctor.stdout

    for row in rows:
        for command in row["fix"].replace("object revoke", "object revoke --yes").split("then: "):
            run("bash", "-c", command, env=clients.node.variables("me"))
    assert list_violations() == []


def test_an_administrator_revokes_a_leaked_object_but_cannot_fetch_it(clients: Clients):
    uid = clients.kmip(create())
    assert clients.admin("object", "revoke", uid, "--compromised", "--yes")["object"]["state"] == "compromised"

    with pytest.raises(AssertionError, match="revoked"):
        clients.kmip(on(uid, Op.ENCRYPT, cryptographic_parameters=dict(block_cipher_mode=enums.BlockCipherMode.GCM), data=b"text"))
    for verb in (("export", uid, "--out", clients.node.folder / "leak"), ("destroy", uid, "--yes")):
        with pytest.raises(AssertionError, match="denied"):
            clients.admin("object", *verb)


def test_a_key_from_before_the_rules_can_be_rekeyed(clients: Clients):
    uid = clients.kmip(create(bits=128))
    clients.admin("key", "policy", "--allowed-algorithms=aes_256_gcm", "--require-hsm")

    assert clients.kmip(on(uid, Op.REKEY)) != uid


def test_a_registered_key_is_judged_by_its_real_length(clients: Clients):
    clients.admin("key", "policy", "--allowed-algorithms=aes_256_gcm")
    operation, fields = register(bytes(16))
    fields["symmetric_key"]["key_block"]["cryptographic_length"] = 256

    with pytest.raises(AssertionError, match="allowed_algorithms"):
        clients.kmip((operation, fields))


def test_custodians_exempt_a_key_and_the_report_lists_it_and_dates_the_rule(member: Member):
    read_details = lambda id: [line["details"] for line in member.admin("report")["lines"] if line["id"] == id]
    member.admin("key", "policy", RULES["max_rotation_period"])
    name = member.manage_key("create", "root")["name"]

    ((rule,),) = read_details("key_policy")
    assert abs(datetime.fromisoformat(rule["since"]) - datetime.now(UTC)).total_seconds() < 600

    member.run_with_approval("key", "policy", "--exempt", name)
    assert not member.manage_key("get", name)["rotation_period_seconds"]
    assert [[row["key"] for row in rows] for rows in read_details("rotation_exemptions")] == [[name]]
    assert read_details("key_policy_violations") == [[]]

    member.admin("key", "policy", "--end-exemption", name)
    assert read_details("rotation_exemptions") == []
