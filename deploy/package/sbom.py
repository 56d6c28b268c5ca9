#!/usr/bin/env python3
"""Prints a software bill of materials in CycloneDX 1.5: the Rust libraries that are compiled into the programs.

Usage: sbom.py VERSION COMMIT PACKAGE...    the Cargo packages that hold the programs

C and C++ libraries appear as the crates that hold their source, such as librocksdb-sys and aws-lc-sys.
"""

import json
import sys
import tomllib
import urllib.parse
from typing import Any

from licences import libraries


def describe(package: dict[str, Any], checksums: dict[tuple[str, str], str]) -> dict[str, Any]:
    name, version = package["name"], package["version"]
    purl = f"pkg:cargo/{name}@{urllib.parse.quote(version)}"
    component = {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl}
    if package["license"]:
        # Older crates separate alternatives with a slash, which SPDX does not allow.
        component["licenses"] = [{"expression": " OR ".join(part.strip() for part in package["license"].split("/"))}]
    if (name, version) in checksums:
        component["hashes"] = [{"alg": "SHA-256", "content": checksums[name, version]}]
    return component


def main(version: str, commit: str, *programs: str) -> None:
    with open("Cargo.lock", "rb") as file:
        checksums = {(one["name"], one["version"]): one["checksum"] for one in tomllib.load(file)["package"] if "checksum" in one}
    product = {
        "type": "application",
        "name": "claviger",
        "version": version,
        "licenses": [{"expression": "Apache-2.0"}],
        "properties": [{"name": "commit", "value": commit}],
    }
    components = [describe(package, checksums) for package in libraries(programs)]
    # Without a time or a serial number, the same commit gives the same file.
    bom = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": product}, "components": components}
    print(json.dumps(bom, indent=2))


if __name__ == "__main__":
    main(*sys.argv[1:])
