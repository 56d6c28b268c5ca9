#!/usr/bin/env python3
"""Prints the source files that the package holds, for `tar --null`. Reads files and folders from standard input, one on each line.

People follow the manual inside the source tree, so private keys, shares and tokens may lie in these folders. In a git checkout, only
tracked files are packed. Elsewhere, only the kinds of files that the project has there. tests/deploy-check/check.py checks that both give the same list.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

SOURCE_SUFFIXES = {".c", ".go", ".h", ".java", ".js", ".ld", ".md", ".mod", ".proto", ".py", ".rs", ".service", ".sh", ".spec", ".sum", ".timer", ".tpl"}
# Settings and data can hold secrets, so they are named more closely. A pattern matches the end of a path.
OTHER_SOURCES = """
    Chart.yaml values.yaml values.schema.json .helmignore templates/*.yaml templates/NOTES.txt claviger.json claviger.*.yml
    Dockerfile Dockerfile.dockerignore docker/compose.yml kubernetes/issuer-refresh.yml kms/encryption.yml kms/plugin.yml
    clavigerd.example.toml three-hosts/clavigerd.toml three-hosts/node-[123].env package/*.conf package/post* package/prerm
    docs/*.png vectors/v*.json requirements.txt expected-failures.txt pom.xml package.json package-lock.json setup isolate
    pages/run all-values.yaml kubernetes/Corefile guest/containerd.toml guest/init guest/kubelet.yaml guest/pods.conflist
""".split()
SKIPPED_FOLDERS = {"pki", "people", "shares", "tls", "target", "node_modules"}
# A private key in PEM, also in Base64 as in a Kubernetes Secret; a share; a custodian's key; a join ticket; a token. Only test vectors may hold one.
SECRET = re.compile(
    rb"-----BEGIN [A-Z ]*(PRIVATE KEY|AGE ENCRYPTED FILE)-----(\s|\\n)+[A-Za-z0-9+/]{40}"
    rb"|LS0tLS1CRUdJTi\w{0,12}(QUklWQVRF|UFJJVkFURS|BSSVZBVEUg)\w{20}"
    rb"|AGE-SECRET-KEY-1[A-Z0-9]{58}|claviger-join-1:[0-9a-f]{64}|claviger_[0-9A-Za-z]{16,}_\w{40}"
)


def list_tracked_files(paths: list[str]) -> list[Path] | None:
    """None outside a checkout. A source tree that was unpacked inside another repository is no checkout."""
    try:
        subprocess.run(["git", "ls-files", "--error-unmatch", "deploy/package/build.sh"], capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return None
    listed = subprocess.run(["git", "--literal-pathspecs", "ls-files", "-z", "--", *paths], stdout=subprocess.PIPE, check=True)
    return sorted({Path(os.fsdecode(name)) for name in listed.stdout.split(b"\0") if name})


def list_files_by_kind(paths: list[str]) -> list[Path]:
    found = {Path(path) for path in paths if os.path.isfile(path)}
    for path in paths:
        for folder, folders, names in os.walk(path):
            folders[:] = [name for name in folders if name not in SKIPPED_FOLDERS and not name.startswith(".")]
            files = (Path(folder, name) for name in names)
            found.update(file for file in files if file.suffix in SOURCE_SUFFIXES or any(map(file.match, OTHER_SOURCES)))
    return sorted(file for file in found if file.is_file())


def main() -> None:
    paths = sys.stdin.read().splitlines()
    for file in list_tracked_files(paths) or list_files_by_kind(paths):
        if not file.is_file():
            sys.exit(f"package: git tracks {file}, which is missing; restore it, or run `git rm`")
        if not file.match("docs/vectors/v?.json") and SECRET.search(file.read_bytes()):
            print(f"package: {file} is left out, because it holds a private key, a share, a ticket or a token", file=sys.stderr)
        else:
            sys.stdout.buffer.write(bytes(file) + b"\0")


if __name__ == "__main__":
    main()
