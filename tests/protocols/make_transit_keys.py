"""Makes the archive that the first argument names: keys from OpenBao, and values that OpenBao made. See ../compat/README.md."""

import json
import sys
import tempfile
from pathlib import Path

from claviger_tests import APP, DevelopmentNode, run
from claviger_tests.openbao import start_old_server
from claviger_tests.transit_values import CIPHERS, KEY_OPTIONS, MACS, list_versions, make_values

NAMES = *CIPHERS, *MACS, "ed25519", "ecdsa-p256", "sign-2048", "decrypt-2048"

with tempfile.TemporaryDirectory() as temporary:
    folder = Path(temporary)
    node = DevelopmentNode(folder)
    values = {}

    with node.started() as process, start_old_server(folder) as old:
        source = old.enable("transit")
        for name in NAMES:
            versions = list_versions(name)
            source.create(name, versions[-1], **KEY_OPTIONS[name])
            source.post(f"keys/{name}/config", min_decryption_version=versions[0], min_encryption_version=versions[0])
            source.post(f"keys/{name}/trim", min_available_version=2)
            values[name] = [value for version in versions for value in make_values(source, name, version)]

        node.admin("role", "grant", APP, "tenants/transit/keys/*=encrypt,decrypt,sign,verify")
        imported = old.run_import(node, "transit", "--rsa-sign=sign-2048", "--rsa-decrypt=decrypt-2048", "--yes")
        assert imported.returncode == 0, imported.stdout + imported.stderr

        process.terminate()
        process.wait()

    (folder / "values.json").write_text(json.dumps(values))
    run("tar", "-czf", Path(sys.argv[1]).absolute(), "node", "values.json", cwd=folder)
