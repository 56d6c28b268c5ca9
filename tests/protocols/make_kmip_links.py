"""Makes the archive that the first argument names: a KMIP key pair, and a key with its replacement. See ../compat/README.md."""

import json
import sys
import tempfile
from pathlib import Path

from claviger_tests import DevelopmentNode, run
from kmip.core.enums import Operation as Op
from kmip_requests import active, ask_over, create, named, new_pair, oaep, on, rekey

with tempfile.TemporaryDirectory() as temporary:
    folder = Path(temporary)
    node = DevelopmentNode(folder)

    with node.started() as process, node.connect(node.kmip) as connection:
        node.allow_objects("default=create,use,export")
        ask = ask_over(connection)

        private, public = new_pair(ask, named("job"), active())
        ciphertext = ask(on(public, Op.ENCRYPT, cryptographic_parameters=oaep(), data=b"data key"), minor=4).data

        old = ask(create(named("volume"), active())).unique_identifier
        new = rekey(ask, old)
        material = {uid: ask(on(uid, Op.GET)).key_material.hex() for uid in (private, public, old, new)}

        process.terminate()
        process.wait()

    kept = dict(private=private, public=public, old=old, new=new, ciphertext=ciphertext.hex(), material=material)
    (folder / "objects.json").write_text(json.dumps(kept))
    run("tar", "-czf", Path(sys.argv[1]).absolute(), "node", "objects.json", cwd=folder)
