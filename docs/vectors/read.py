#!/usr/bin/env python3
"""Reads a snapshot without any of the project's code: lists its keys, decrypts files, verifies audit logs.
It also converts keys that have the format of Vault or OpenBao into input for their `restore`.

Written from docs/formats.md and the standards alone, which shows that the page suffices. The primitives are those of make.py.
Who opens the cluster opens the snapshot: enough custodians, each with share file and private file, or a static key file.

    read.py after.snapshot --share ada.share ada.custodian --share cleo.share cleo.custodian
    read.py after.snapshot ... --decrypt letter.clav --context year=2026 > letter
    read.py after.snapshot ... --audit node1/data/files/audit-*
    read.py after.snapshot ... --transit-backup tenants/transit/keys/orders | bao write NEW_MOUNT/restore/orders backup=-
    read.py after.snapshot ... --transit-backup tenants/transit | while read -r key backup; do ...; done
"""

import argparse
import base64
import sys
from datetime import datetime, timezone
from ipaddress import ip_address
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from make import bucket_of, canonical, ctx, hkdf_expand, kdf, lp, lthash, mac, public_of, sha256, times
from make import u8, u16, u32, u64, xwing_decapsulate, xwing_public
from transit_backup import build_backup, print_backups

HEADER, SLOT, ROSTER, KEYRING, GENESIS, KEY, MATERIAL, BUCKETS = 1, 2, 3, 8, 9, 128, 129, 130
REGIONAL = {2, 3, 4, 7, 10, 11, 12, 13, 14, 15, 134, 135}
NO_TENANT = bytes(16)
HSM_ORIGINS = {3: "generated in an HSM", 4: "attached in an HSM"}
# Section 8, for the algorithms whose material this script reads. Signing keys have 3.
USAGES = dict.fromkeys([1, 19, 20, 21, 33, 34, 35], 12) | dict.fromkeys(range(38, 47), 396) | {47: 384}


class Reader:
    """Section 1."""

    def __init__(self, data):
        self.data, self.at = data, 0

    def raw(self, n):
        self.at += n
        assert self.at <= len(self.data), "ends early"
        return self.data[self.at - n : self.at]

    def number(self, width):
        return int.from_bytes(self.raw(width), "big")

    def u8(self):
        return self.number(1)

    def u16(self):
        return self.number(2)

    def u32(self):
        return self.number(4)

    def u64(self):
        return self.number(8)

    def lp(self):
        return self.raw(self.u32())

    def text(self):
        return self.lp().decode()

    def list(self, item):
        return [item() for _ in range(self.u32())]

    def option(self, item):
        return item() if self.u8() else None

    def format(self, *known):
        found = self.u16()
        assert found in known, f"format {found}"
        return found

    def over(self):
        return self.at == len(self.data)


def su_open(key, label, context, sealed):
    """Section 2."""
    bound = context + sealed[:32]
    return AESGCM(kdf(key, label, bound, 32)).decrypt(bytes(12), sealed[32:], bound)


def verify(public, message, signature):
    Ed25519PublicKey.from_public_bytes(public).verify(signature, message)


def members(roster):
    """The identity key of each node in a roster."""
    following = roster.format(1, 2) == 2
    roster.u64()
    found = dict(roster.list(lambda: (roster.u64(), roster.raw(32), roster.raw(17))[:2]))
    if following:
        roster.list(roster.u64)
    return found


# --- snapshots (section 12) and their state hashes (section 10) ------------------------------------------------------


class Snapshot:
    def __init__(self, path):
        file = Reader(path.read_bytes())
        header = file.lp()
        link = sha256(header)
        pairs = {1: {}, 2: {}}
        while True:
            part = Reader(file.lp())
            link = sha256(link, part.data)
            assert file.raw(32) == link, "a part was changed"
            if part.u8() == 2:
                break
            part.u64()
            for table, key, value in part.list(lambda: (part.u8(), part.lp(), part.lp())):
                pairs[table][key] = value
        node, signature = file.u64(), file.raw(64)
        assert file.over() and header.startswith(b"CLVS\0\1")
        self.lineage, self.hashes = header[6:38], header[-64:]
        self.stored = {key: (int.from_bytes(value[:8], "big"), value[8:]) for key, value in pairs[1].items()}
        self.identities = self.follow_chain()
        verify(self.identities[node], b"claviger/v1/snapshot\0" + u64(node) + link, signature)
        self.check_hashes(pairs[2])

    def table(self, table):
        return [(key, value) for key, (_, value) in sorted(self.stored.items()) if key[0] == table]

    def one(self, table, tag=bytes(32)):
        return self.stored[u8(table) + NO_TENANT + tag][1]

    def follow_chain(self):
        """Section 11: the lineage proves the genesis, that the headers, and the newest header the roster."""
        genesis = Reader(self.one(GENESIS))
        genesis.format(1)
        genesis.lp(), genesis.lp(), genesis.raw(41)
        genesis.list(lambda: (genesis.lp(), genesis.lp(), genesis.raw(96)))
        signer = genesis.raw(32)
        members(genesis)
        assert sha256(b"claviger/v1/genesis\0", genesis.data[: genesis.at]) == self.lineage
        previous = bytes(32)
        for _, value in self.table(HEADER):
            link = Reader(value)
            format, _ = link.format(1, 2, 3), link.raw(288)
            if format > 1:
                link.lp()
            said = value[: link.at]
            verify(signer, b"claviger/v1/header\0" + said, link.raw(64))
            assert said[50:82] == previous, "a header is missing"
            signer, previous = said[98:130], sha256(value)
        roster = self.one(ROSTER)
        assert sha256(roster) == said[194:226], "the newest header names another roster"
        return members(Reader(roster))

    def check_hashes(self, memory):
        shared, local = [], []
        for key, (version, value) in self.stored.items():
            (local if key[0] in REGIONAL else shared).append(u8(1) + key + u64(version) + sha256(value))
        for key, value in memory.items():
            kind, rest = key[:1], key[1:]
            if kind in b"tco":
                local.append(u8({b"t": 2, b"c": 3, b"o": 4}[kind]) + rest + value)
        state = Reader(memory[b"a"])
        state.format(1)
        state.u64()
        turn_and_time = state.raw(16)
        found = sha256(lthash(shared)) + sha256(sha256(lthash(local)), turn_and_time)
        assert found == state.raw(64) == self.hashes, "the state is not the one that was hashed"


# --- shares (section 4) ----------------------------------------------------------------------------------------------


def age_secret(text):
    """AGE-SECRET-KEY-1...: Bech32 (BIP 173), whose last six letters are a checksum."""
    value = 0
    letters = text.lower().partition("age-secret-key-1")[2][:-6]
    for letter in letters:
        value = value << 5 | "qpzry9x8gf2tvdw0s3jn54khce6mua7l".index(letter)
    return (value >> (5 * len(letters) - 256)).to_bytes(32, "big")


def age_open(armored, secret):
    """An age file, version 1, with an X25519 recipient and a payload of one chunk."""
    data = base64.b64decode("".join(line for line in armored.splitlines() if not line.startswith("-----")))
    own = X25519PrivateKey.from_private_bytes(secret)
    lines = data.split(b"\n---", 1)[0].split(b"\n")
    decode = lambda text: base64.b64decode(text + b"=" * (-len(text) % 4))
    at = next(i for i, line in enumerate(lines) if line.startswith(b"-> X25519 "))
    sent, body = decode(lines[at].split()[2]), decode(lines[at + 1])
    shared = own.exchange(X25519PublicKey.from_public_bytes(sent))
    wrapping = hkdf_expand(mac(sent + public_of(own), shared), b"age-encryption.org/v1/X25519", 32)
    file_key = ChaCha20Poly1305(wrapping).decrypt(bytes(12), body, None)
    payload = data.split(b"\n---", 1)[1].split(b"\n", 1)[1]
    key = hkdf_expand(mac(payload[:16], file_key), b"payload", 32)
    return ChaCha20Poly1305(key).decrypt(bytes(11) + b"\1", payload[16:], None)


def read_share(share_file, private_file):
    """Lineage, region, epoch, k, n, i and y of a share, and the slot that it opens."""
    clear, armored = share_file.read_text().split("\n\n", 1)
    said = dict(line.split(": ", 1) for line in clear.splitlines()[1:])
    private = dict(line.split(" = ", 1) for line in private_file.read_text().splitlines()[1:])
    payload = Reader(age_open(armored, age_secret(private["age_identity"].strip('"'))))
    payload.format(1)
    fields = [payload.raw(32), lp(payload.lp()), payload.raw(4), payload.raw(1), payload.raw(1), payload.raw(1)]
    y = payload.raw(32)
    assert sha256(b"claviger/v1/share\0", ctx(*fields, y)).hex() == said["checksum"], "not the share it says"
    return fields, y, int(said["slot"])


def inverse(a):
    return next(b for b in range(1, 256) if times(a, b) == 1)


def combine(points):
    """The value at 0 of the polynomials through these points (x, y), byte by byte."""
    secret = bytes(32)
    for x, y in points:
        factor = 1
        for other, _ in points:
            if other != x:
                factor = times(factor, times(other, inverse(other ^ x)))
        secret = bytes(s ^ times(factor, b) for s, b in zip(secret, y))
    return secret


def locker_of_shares(shares):
    fields, _, slot = shares[0]
    threshold = fields[3][0]
    assert all(one[0][:5] == fields[:5] for one in shares), "shares of different sharings"
    points = {one[0][5][0]: one[1] for one in shares}
    assert len(points) >= threshold, f"{threshold} different shares open it"
    secret = combine(list(points.items())[:threshold])
    return kdf(secret, "claviger/v1/locker", ctx(*fields[:3], u32(slot)), 32), 1, slot


# --- root key (section 5), keyring (6), records (7, 8, 15) -----------------------------------------------------------


def box_open(seed, label, context, sealed):
    """Section 3."""
    encapsulation, body = sealed[:1120], Reader(sealed[1120:]).lp()
    bound = ctx(lp(context), sha256(xwing_public(seed)), sha256(encapsulation))
    return su_open(xwing_decapsulate(seed, encapsulation), label, bound, body)


class Keys:
    """What an open node knows."""

    def __init__(self, snapshot, locker, kind, wanted):
        self.snapshot, self.lineage = snapshot, snapshot.lineage
        self.open_keyring(*self.open_slot(locker, kind, wanted))
        self.buckets = self.open_record(u8(BUCKETS) + NO_TENANT + bytes(32))
        self.keys = [self.key(self.open_record(place)) for place, _ in self.snapshot.table(KEY)]

    def open_slot(self, locker, kind, wanted):
        for _, value in self.snapshot.table(SLOT):
            slot = Reader(value)
            format, number, found, epoch = slot.format(1, 2), slot.u32(), slot.u8(), slot.u32()
            if found == kind and wanted in (None, number):
                assert format == 1, "this cluster takes custodians and an HSM"
                public, locked, r = slot.raw(1216), slot.raw(80), slot.u32()
                context = ctx(self.lineage, u32(number), u8(kind), u32(epoch), sha256(public))
                seed = su_open(locker, "claviger/v1/slot-lock", context, locked)
                root = box_open(seed, "claviger/v1/slot-root", ctx(self.lineage, u32(number), u32(r)), value[slot.at :])
                newest = self.snapshot.table(HEADER)[-1][1]
                assert kdf(root, "claviger/v1/root-commit", ctx(self.lineage, u32(r)), 32) == newest[130:162]
                return root, r
        sys.exit("the snapshot has no slot that these open")

    def open_keyring(self, root, r):
        context = ctx(self.lineage, u32(r))
        sealed = self.snapshot.one(KEYRING)
        assert sealed[:6] == u16(1) + u32(r)
        key = kdf(root, "claviger/v1/keyring-key", context, 32)
        ring = Reader(su_open(key, "claviger/v1/keyring", context, sealed[6:]))
        ring.format(1)
        ring.raw(36)
        ring.list(lambda: ring.raw(1220))
        numbered = lambda: dict(ring.list(lambda: (ring.u32(), ring.raw(32))))
        self.barrier, self.epochs, self.audit, self.index = numbered(), numbered(), numbered(), ring.raw(32)

    def open_record(self, place):
        value = Reader(self.snapshot.stored[place][1])
        value.format(1)
        term, replaces = value.u32(), value.u64()
        context = ctx(self.lineage, place[:1], place[1:17], place[17:], u64(replaces), u32(term))
        return Reader(su_open(self.barrier[term], "claviger/v1/record", context, value.data[value.at :])).lp()

    def key(self, value):
        key = Reader(value)
        format = key.format(1, 2, 3, 4)
        names = ("id", "tenant", "key", "algorithm", "state", "primary", "min_decrypt", "created", "updated")
        read = (lambda: key.raw(16), key.text, key.text, key.u8, key.u8, key.u32, key.u32, key.u64, key.u64)
        found = {name: one() for name, one in zip(names, read)}
        found["versions"] = key.list(lambda: (key.u32(), key.raw(8), key.u64()))
        found["labels"] = dict(key.list(lambda: (key.text(), key.text())))
        found["name"] = f"tenants/{found['tenant']}/keys/{found['key']}"
        found["exportable"], found["origins"] = 0, {number: 1 for number, _, _ in found["versions"]}
        found["protected"], found["states"] = 0, dict.fromkeys(found["origins"], 1)
        if format >= 2:
            found["exportable"], found["protected"], _, _ = key.u8(), key.u8(), key.u64(), key.option(lambda: key.raw(16))
            for number, _, _ in found["versions"]:
                found["origins"][number], state = key.u8(), key.u8()
                found["states"][number] = state
                key.raw(8 if state >= 3 else 0)
                if state == 4:
                    del found["origins"][number]
        if format >= 3:
            key.raw(len(found["versions"]))
        if format == 4:
            key.u64()
        assert key.over()
        return found

    def material(self, key, version, material):
        """The secret of a version, or its reference if it is in an HSM, and its tenant's tag."""
        tenant = mac(self.index, b"claviger/v1/tenant-tag\0", ctx(lp(key["tenant"].encode())))[:16]
        fields = ctx(u8(MATERIAL), lp(b""), key["id"], u32(version), material)
        place = u8(MATERIAL) + NO_TENANT + mac(self.index, b"claviger/v1/record-tag\0", fields)
        sealed, wrapping = self.open_record(place), self.bucket_key(material)
        origin = key["origins"][version]
        kind = u8(key["algorithm"]), u32(USAGES.get(key["algorithm"], 3)), u8(key["exportable"]), u8(origin)
        context = ctx(tenant, key["id"], u32(version), material, *kind)
        return su_open(wrapping, "claviger/v1/material", context, sealed[2:]), tenant

    def hsm_versions(self, key):
        """Number, origin, CKA_ID and public key or check value of each version that is in an HSM, and not destroyed."""
        for number, material, _ in key["versions"]:
            if origin := HSM_ORIGINS.get(key["origins"].get(number)):
                reference = Reader(self.material(key, number, material)[0])
                reference.format(1, 2)
                hsm_id, public = reference.lp(), reference.lp()
                assert reference.over()
                yield number, origin, hsm_id, public

    def transit_backup(self, name: str, server: str | None) -> str:
        key = next((key for key in self.keys if key["name"] == name), None)
        if not key:
            sys.exit("the snapshot has no such tenants/TENANT/keys/KEY; without --transit-backup, all are listed")
        return self.convert_key(key, server)

    def print_transit_backups(self, tenant: str, server: str | None) -> None:
        keys = [key for key in self.keys if f"tenants/{key['tenant']}" == tenant]
        if not keys:
            sys.exit("the snapshot has no keys in such a tenants/TENANT; without --transit-backup, all are listed")
        print_backups(keys, lambda key: self.convert_key(key, server))

    def convert_key(self, key: dict, server: str | None) -> str:
        return build_backup(key, lambda number, material: self.material(key, number, material)[0], server)

    def bucket_key(self, chosen_by):
        bucket, epoch = bucket_of(chosen_by), int.from_bytes(self.buckets[2:6], "big")
        wrapped = self.buckets[6 + 80 * bucket :][:80]
        return su_open(self.epochs[epoch], "claviger/v1/bucket", ctx(self.lineage, u32(epoch), u16(bucket)), wrapped)

    def objects(self):
        """Full name, names and spec of each object that is not destroyed."""
        for place, _ in self.snapshot.table(MATERIAL):
            if place[1:17] not in (NO_TENANT, b"\xff" * 16):
                record = Reader(self.open_record(place))
                record.format(1)
                name, spec = f"tenants/{record.text()}/objects/{record.raw(16).hex()}", record.raw(14) + lp(record.lp())
                yield name, [record.text() for _ in range(record.u8())], spec

    def object(self, name):
        """The material of tenants/TENANT/objects/ID."""
        spec = next((spec for found, _, spec in self.objects() if found == name), None)
        if not spec:
            sys.exit("the snapshot has no such tenants/TENANT/objects/ID; without --object, all are listed")
        _, tenant, _, id = name.split("/")
        id = bytes.fromhex(id)
        tag = mac(self.index, b"claviger/v1/record-tag\0", ctx(u8(MATERIAL), lp(tenant.encode()), u8(4), id))
        sealed = self.open_record(u8(MATERIAL) + NO_TENANT + tag)
        return su_open(self.bucket_key(id), "claviger/v1/material", ctx(sha256(name.encode() + spec)), sealed)

    def decrypt(self, data, pairs):
        """Section 9."""
        assert data[:4] == b"CLAV" and data[4] in (1, 2) and data[5] in (1, 2), "not a ciphertext"
        version = int.from_bytes(data[24:28], "big")
        # Several keys may have the same id.
        names = lambda key: (key["id"] + u32(number) + material for number, material, _ in key["versions"] if number in key["origins"])
        key = next((key for key in self.keys if data[8:36] in names(key)), None)
        assert key, "the snapshot has no such key, or the version was destroyed"
        assert key["algorithm"] == 1, "not an AES key"
        assert key["origins"][version] not in HSM_ORIGINS, "the key is in an HSM, so no snapshot holds it"
        material, tenant = self.material(key, version, data[28:36])
        bound = [tenant] if data[4] == 1 else []
        assert data[5] == 1 or data[75:80] in (bytes(5), b"\1" + bytes(4)), "an unknown kind of stream"
        if data[5] == 2 and data[75] == 1:
            derived = kdf(material, "claviger/v1/bound-message", ctx(data[:68], *bound, sha256(canonical(pairs))), 64)
        else:
            derived = kdf(material, "claviger/v1/message", ctx(data[:68], *bound), 64)
        assert derived[32:] == data[80:112], "another key or context"
        aad = b"claviger/v1/aad\0" + data[:112] + b"".join(bound) + canonical(pairs)
        cipher = AESGCM(derived[:32])
        if data[5] == 1:
            return cipher.decrypt(data[68:80], data[112:], aad if data[4] == 1 else sha256(aad))
        chunks = [data[at : at + 65_552] for at in range(112, len(data), 65_552)]
        last = len(chunks) - 1
        nonces = (data[68:75] + u32(i) + u8(i == last) for i in range(len(chunks)))
        return b"".join(cipher.decrypt(nonce, chunk, sha256(aad)) for nonce, chunk in zip(nonces, chunks))


# --- audit logs (section 14) -----------------------------------------------------------------------------------------


def verify_audit(files, keys):
    """Checks hashes and signatures of one node's files, and yields its records with the names of their keys."""
    label, names = b"claviger/v1/audit-tag\0", {}
    for name in [key["name"] for key in keys.keys]:
        names |= {u32(number) + mac(audit, label, ctx(lp(name.encode()))): name for number, audit in keys.audit.items()}
    before, number, covered = bytes(32), 0, 0
    for file in files:
        frames = Reader(file.read_bytes())
        while not frames.over():
            kind, length = frames.raw(1), frames.u32()
            assert frames.u32() == 0xFFFFFFFF - length, "a length was changed"
            body = Reader(frames.raw(length))
            if kind == b"\1" and file == files[0]:
                before = body.data[-32:]
            found = sha256(b"claviger/v1/book\0", kind, before, body.data)
            assert frames.raw(32) == found, f"{file}: changed behind record {number}"
            form = body.format(1, 2, 3)
            if kind == b"\1":
                node, _, following = body.u64(), body.option(lambda: body.raw(32)), body.u64()
                if file == files[0]:
                    number = covered = following - 1
                assert following == number + 1, f"{file}: records before it are missing"
            elif kind == b"\3":
                said = body.data[:-64]
                verify(keys.snapshot.identities[node], b"claviger/v1/head\0" + said, body.data[-64:])
                covered = number
            else:
                before, number = found, number + 1
                assert body.u64() == number
                yield read_record(body, names) + (read_details(body) if form == 3 else ())
    assert covered == number, f"no signature covers the records behind {covered}"


def read_record(body, names):
    time = datetime.fromtimestamp(body.u64() / 1000, timezone.utc)
    body.u64()
    caller, _, call = body.option(body.text), body.option(lambda: body.raw(32)), body.option(body.u16)
    tag, outcome = body.option(lambda: body.raw(36)), body.u8()
    body.raw(outcome in (3, 6, 8))
    return f"{time:%Y-%m-%d %H:%M:%S}", caller or "-", f"call {call}", names.get(tag, "-"), f"outcome {outcome}"


def read_details(body: Reader) -> tuple[str, ...]:
    """The rest of a record of format 3, from its revision on."""
    body.raw(16)
    for width in (16, 32, 36):
        body.option(lambda: body.raw(width))
    present = body.u8()
    fields = [
        lambda: f"from {ip_address(body.raw({4: 4, 6: 16}[body.u8()]))}",
        lambda: f"certificate until {datetime.fromtimestamp(body.u64() / 1000, timezone.utc):%Y-%m-%d}",
        lambda: f"version {body.u32()}",
        lambda: f"to version {body.u32()}",
        lambda: f"tenant {body.raw(16).hex()}",
        lambda: f"to tenant {body.raw(16).hex()}",
        lambda: f"request {body.text()!r}",
        lambda: f"context {[(body.text(), body.text()) for _ in range(body.u8())]!r}",
    ]
    details = tuple(read() for bit, read in enumerate(fields) if present >> bit & 1)
    assert body.over(), "bytes follow the details of a record"
    return details


def main():
    words = argparse.ArgumentParser(description="Reads a snapshot without Claviger.")
    words.add_argument("snapshot", type=Path)
    pair = {"nargs": 2, "action": "append", "metavar": ("SHARE", "CUSTODIAN")}
    words.add_argument("--share", type=Path, help="a share file, and its holder's private file", **pair)
    words.add_argument("--key-file", type=Path, help="the file of a static slot")
    words.add_argument("--decrypt", type=Path, metavar="FILE")
    words.add_argument("--context", action="append", default=[], metavar="NAME=VALUE")
    words.add_argument("--object", metavar="NAME", help="writes the material of tenants/TENANT/objects/ID")
    words.add_argument(
        "--transit-backup", metavar="NAME",
        help="writes tenants/TENANT/keys/KEY for Transit's restore; for tenants/TENANT, writes a line `KEY BACKUP` for each key",
    )  # fmt: skip
    words.add_argument("--server", choices=["openbao", "vault"], help="the server that restores an HMAC key")
    words.add_argument("--audit", nargs="+", type=Path, metavar="FILE", help="all files of one node's audit log, in order")
    asked = words.parse_args()
    if asked.share:
        opener = locker_of_shares([read_share(*files) for files in asked.share])
    elif asked.key_file:
        opener = bytes.fromhex(asked.key_file.read_text()), 2, None
    else:
        words.error("name shares or a key file")
    keys = Keys(Snapshot(asked.snapshot), *opener)
    if asked.decrypt:
        pairs = [pair.split("=", 1) for pair in asked.context]
        sys.stdout.buffer.write(keys.decrypt(asked.decrypt.read_bytes(), pairs))
    elif asked.object:
        sys.stdout.buffer.write(keys.object(asked.object))
    elif asked.transit_backup:
        if sys.stdout.isatty():
            words.error("the output holds keys in clear: pipe it into `bao write NEW_MOUNT/restore/KEY backup=-`")
        if asked.transit_backup.count("/") == 1:
            keys.print_transit_backups(asked.transit_backup, asked.server)
        else:
            sys.stdout.write(keys.transit_backup(asked.transit_backup, asked.server))
    elif asked.audit:
        for record in verify_audit(asked.audit, keys):
            print(*record)
    else:
        for key in sorted(keys.keys, key=lambda key: key["name"]):
            state = {1: "enabled", 2: "disabled"}[key["state"]]
            print(key["name"], state, f"version {key['primary']}", *(f"{n}={v}" for n, v in key["labels"].items()))
            for number, origin, hsm_id, public in keys.hsm_versions(key):
                kind = "check value" if key["algorithm"] == 1 else "public key"
                print(f"  version {number} {origin}: ID {hsm_id.hex()} {kind} {base64.b64encode(public).decode()}")
        for name, names, _ in sorted(keys.objects()):
            print(name, *map(repr, names))


if __name__ == "__main__":
    main()
