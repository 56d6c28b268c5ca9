"""Runs the KMS plugin for kube-apiserver."""

import contextlib
from pathlib import Path

from claviger_tests import TOP, Node, running


def plugin(node: Node, key: str, socket: Path, cluster: str = "prod", who: str = "app") -> contextlib.AbstractContextManager:
    log = node.folder / "plugin.log"
    log.write_text("")
    command = "claviger-kms-plugin", "--socket", socket, "--key", key, "--context", f"cluster={cluster}"
    return running(log, lambda: "serving" in log.read_text(), *command, env=node.variables(who))


def write_encryption_config(folder: Path, socket: Path) -> str:
    """Returns the flag for kube-apiserver."""
    config = (TOP / "deploy/kubernetes/kms/encryption.yml").read_text()
    (folder / "encryption.yml").write_text(config.replace("/run/claviger-kms/kms.sock", str(socket)))
    return f"--encryption-provider-config={folder}/encryption.yml"
