"""A program with a key per customer moves from an old server to a node and back, with the steps of docs/migrating.md."""

import re

import hvac
import pytest
from claviger_tests.cluster import Member
from claviger_tests.encoding import b64
from claviger_tests.manual import read_block
from claviger_tests.names import APP
from claviger_tests.openbao import TOKEN, OldServer, Refused, roll_back
from claviger_tests.wait import wait_until

CARD = b64(b"4111111111111111")
# Of `vault:v1:` and a card number in Vault's format.
COLUMN_WIDTH = 69
# How a customer's key comes to exist. The program sends a context for the last two.
KINDS = "encrypt", "create", "encrypt-derived", "create-convergent"


class Shop:
    """One instance of the program. It has three settings, and all instances share the table `rows`."""

    def __init__(self, rows: list[dict], url: str, token: str, ca: str | bool = True):
        self.rows = rows
        self.transit = hvac.Client(url, token=token, verify=ca).secrets.transit

    def store_card(self, kind: str, number: int) -> None:
        customer = f"{kind}-{number}"
        is_convergent = kind == "create-convergent"
        if kind.startswith("create"):
            self.transit.create_key(customer, derived=is_convergent, convergent_encryption=is_convergent)

        context = b64(b"card") if "-" in kind else None
        ciphertext = self.transit.encrypt_data(customer, CARD, context=context)["data"]["ciphertext"]
        assert len(ciphertext) == COLUMN_WIDTH

        # An HMAC is the index for lookups.
        index = self.transit.generate_hmac(customer, CARD)["data"]["hmac"]
        self.rows.append(dict(customer=customer, context=context, ciphertext=ciphertext, index=index))

    def store_cards(self, *numbers: int) -> None:
        for number in numbers:
            for kind in KINDS:
                self.store_card(kind, number)

    def check_rows(self) -> None:
        assert self.rows
        for row in self.rows:
            name, context = row["customer"], row["context"]
            assert self.transit.decrypt_data(name, row["ciphertext"], context=context)["data"]["plaintext"] == CARD, row
            assert self.transit.verify_signed_data(name, CARD, hmac=row["index"])["data"]["valid"], row

            if "convergent" in name and row["ciphertext"].startswith("vault:v1:"):
                again = self.transit.encrypt_data(name, CARD, context=context, key_version=1)
                assert again["data"]["ciphertext"] == row["ciphertext"]


def run_successfully(node: Member, old: OldServer, *lines: str) -> None:
    done = old.run_lines(node, "\n".join(lines))
    assert done.returncode == 0, done.stdout + done.stderr


def import_as_the_plan_says(node: Member, old: OldServer) -> None:
    """The program's keys are not exportable, so the plan prints a command for each new one."""
    plan = old.run_import(node, "transit")
    assert plan.returncode == 1, plan.stdout + plan.stderr

    commands = re.findall(r"^ *((?:vault|bao) write .*)", plan.stdout, re.M)
    assert commands, plan.stdout
    run_successfully(node, old, *commands, "claviger key import-transit transit --yes", "claviger key import-transit transit")


def check_new_customers_are_refused(shop: Shop, number: int) -> None:
    for kind in KINDS:
        with pytest.raises(hvac.exceptions.InvalidRequest, match="old server.*import-transit"):
            shop.store_card(kind, number)


def follow_the_refusal(node: Member, old: OldServer, shop: Shop, number: int) -> None:
    with pytest.raises(hvac.exceptions.InvalidRequest, match="create the key there with exportable=true") as refused:
        shop.store_card("encrypt", number)

    for kind in KINDS:
        options = dict(derived="-" in kind, convergent_encryption="convergent" in kind)
        old.connect("transit").post(f"keys/{kind}-{number}", exportable=True, **options)
    command = re.findall("`(.*?)`", str(refused.value))[0]
    run_successfully(node, old, command.replace("MOUNT", "transit"))


def rename_mount(old: OldServer, name: str, new_name: str) -> None:
    """What `vault secrets move` sends. That command may sleep for ten seconds."""
    system = old.connect("sys")
    system.post("remount", **{"from": name, "to": new_name})
    wait_until("the mount has its new name", lambda: f"{new_name}/" in system.get("mounts"))
    wait_until("the mount serves", lambda: old.connect(new_name).send("LIST", "keys"), retry_on=(Refused,))


def move_customers_there_and_back(node: Member, old: OldServer) -> None:
    old.enable("transit")
    node.admin("role", "grant", APP, "tenants/transit/keys/*=encrypt,decrypt,sign,verify,manage")
    rows: list[dict] = []
    on_old = Shop(rows, old.url, TOKEN)
    on_new = Shop(rows, node.token_url, node.access_key()["token"], node.ca)

    on_old.store_cards(1)
    import_as_the_plan_says(node, old)

    # Both servers serve. Customer 2 comes to the new server first, and customer 3 to the old one.
    on_new.store_cards(1)
    check_new_customers_are_refused(on_new, 2)
    follow_the_refusal(node, old, on_new, 2)
    on_new.store_cards(2)
    on_old.store_cards(2, 3)
    check_new_customers_are_refused(on_new, 3)
    import_as_the_plan_says(node, old)
    on_new.store_cards(3)
    on_new.check_rows()

    # A rollback before the switch changes only the program's settings.
    on_old.check_rows()
    on_old.store_cards(3, 4)
    import_as_the_plan_says(node, old)

    run_successfully(node, old, read_block("docs/migrating.md", "Switch"))
    on_new.store_cards(4, 5)
    for kind in KINDS:
        on_new.transit.rotate_key(f"{kind}-1")
        on_new.transit.rotate_key(f"{kind}-5")
    on_new.store_cards(1, 5)
    on_new.check_rows()

    # An erased customer must not come back.
    on_new.transit.update_key_configuration("encrypt-2", deletion_allowed=True)
    on_new.transit.delete_key("encrypt-2")
    rows[:] = [row for row in rows if row["customer"] != "encrypt-2"]

    restored = roll_back(node, old).send("LIST", "keys")["data"]["keys"]
    assert set(restored) == {row["customer"] for row in rows}

    # Until the last instance has gone back, the node makes nothing that the new mount lacks.
    check_new_customers_are_refused(on_new, 6)
    for customer in "encrypt-1", "encrypt-5":
        with pytest.raises(hvac.exceptions.InvalidRequest, match="old server"):
            on_new.transit.rotate_key(customer)
    on_new.store_cards(5)

    rename_mount(old, "transit", "transit-old")
    rename_mount(old, "transit-back", "transit")
    on_old.store_cards(1, 5, 6)
    on_old.check_rows()
