"""The packaged node for Arm, under qemu, beside two nodes for this machine. That shows nothing about speed or memory ordering."""

import os
from pathlib import Path

from claviger_tests import SLOW_ELECTIONS, TOP, Cluster, Member, new_key_name, run, wait_until

PACKAGES = Path(os.environ["CLAVIGER_TEST_CROSS"]).with_name("package-aarch64")
ALGORITHMS = "aes_256_gcm", "ec_sign_ed25519", "ec_sign_p256_sha256", "hmac_sha256"


class ArmMember(Member):
    def program(self) -> tuple:
        folder = self.cluster.folder
        run("dpkg-deb", "--extract", next(PACKAGES.glob("claviger_*_arm64.deb")), folder / "arm")
        run(TOP / "tools/build/cross-launchers", "aarch64", folder / "arm/usr/bin", folder / "launchers", env=dict(CARGO_TARGET_DIR=str(PACKAGES.parent)))
        return (folder / "launchers/clavigerd",)

    def start(self, *flags: object, **options: object) -> None:
        """qemu translates code when it first runs. So the start and the first handshake take longer than other nodes wait."""
        super().start(*flags, **options)
        wait_until("the node is up", lambda: "node is up" in self.log.read_text())
        assert not self.is_serving()


def test_a_node_for_arm_joins_and_agrees_on_the_state(tmp_path: Path):
    with Cluster(tmp_path, SLOW_ELECTIONS) as cluster:
        first, _, arm = cluster.start([Member(cluster, 1), Member(cluster, 2), ArmMember(cluster, 3)])

        for writer, reader in (first, arm), (arm, first):
            name, *_ = [writer.manage_key("create", new_key_name(), "--algorithm", algorithm)["name"] for algorithm in ALGORITHMS]
            assert reader.try_decrypt(name, writer.encrypt(name)) == "ok"

        def read_hash(node: Member) -> str:
            node.admin("operator", "snapshot", "save", "--out", file := tmp_path / f"{node.number}.snapshot", "--force")
            return node.admin("operator", "snapshot", "inspect", file)["state_hash"]["shared"]

        wait_until("all nodes have the same state", lambda: len({read_hash(node) for node in cluster.nodes}) == 1)
        assert not any(node.read_metric("state_disputes_total") for node in cluster.nodes)
