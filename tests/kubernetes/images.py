"""Builds container images as files, and serves them to the guest as registry.example.org."""

import contextlib
import functools
import hashlib
import json
import re
import tempfile
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from claviger_tests import run

# guest/containerd.toml names this port.
REGISTRY_PORT = 5000
MEDIA_TYPE = "application/vnd.oci.image"
MANIFEST = f"{MEDIA_TYPE}.manifest.v1+json"
PROGRAMS = "clavigerd", "claviger", "claviger-backup"


class Registry:
    def __init__(self, folder: Path):
        self.folder = folder

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        with ThreadingHTTPServer(("127.0.0.1", REGISTRY_PORT), functools.partial(PullHandler, directory=str(self.folder))) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()

    def push(self, name: str, tag: str, settings: dict, *roots: Path) -> None:
        """Each root becomes a layer. The layers are not compressed, which saves time under emulation."""
        repository = self.folder / "v2" / name
        layers = [store(repository / "blobs", f"{MEDIA_TYPE}.layer.v1.tar", pack(root)) for root in roots]
        rootfs = dict(type="layers", diff_ids=[layer["digest"] for layer in layers])
        config = json.dumps(dict(os="linux", architecture="amd64", config=settings, rootfs=rootfs))
        stored_config = store(repository / "blobs", f"{MEDIA_TYPE}.config.v1+json", config.encode())

        manifest = json.dumps(dict(schemaVersion=2, mediaType=MANIFEST, config=stored_config, layers=layers))
        store(repository / "manifests", MANIFEST, manifest.encode())
        (repository / "manifests" / tag).write_text(manifest)

    def push_claviger(self, tag: str, programs: Path, base: Path) -> None:
        """The last stage of deploy/docker/Dockerfile. tests/hosts builds the Dockerfile itself."""
        with tempfile.TemporaryDirectory() as own, tempfile.TemporaryDirectory() as libraries:
            run("install", "-D", "--strip", "-t", f"{own}/usr/bin", *(programs / name for name in PROGRAMS))
            run("install", "-D", "-m", "644", "-t", f"{own}/etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt")
            run("install", "-d", "-o", "10001", "-g", "10001", "-m", "700", f"{own}/var/lib/claviger")

            # Programs that were built for tests link a shared RocksDB.
            for path in re.findall(r"=> (/\S+)", run("ldd", programs / "clavigerd")):
                if not path.startswith(("/lib", "/usr/lib")):
                    run("install", "-D", "-t", f"{libraries}/usr/local/lib", path)

            settings = dict(User="10001:10001", Env=["PATH=/usr/sbin:/usr/bin", "LD_LIBRARY_PATH=/usr/local/lib"], Volumes={"/var/lib/claviger": {}})
            self.push("claviger", tag, settings, base, Path(libraries), Path(own))

    def push_caller(self) -> None:
        with tempfile.TemporaryDirectory() as root:
            env = dict(CGO_ENABLED="0", HOME=str(Path.home()), GOFLAGS="-ldflags=-s")
            run("go", "build", "-o", f"{root}/caller", Path(__file__).parent / "caller/main.go", env=env)
            self.push("caller", "1", dict(User="65534", Entrypoint=["/caller"]), Path(root))


class PullHandler(SimpleHTTPRequestHandler):
    def guess_type(self, path: object) -> str:
        return MANIFEST if "/manifests/" in str(path) else "application/octet-stream"

    def log_message(self, format: str, *args: object) -> None:
        pass


def pack(root: Path) -> bytes:
    """The same files give the same bytes, so that the guest pulls a layer only once."""
    root.chmod(0o755)
    with tempfile.NamedTemporaryFile() as archive:
        run("tar", "-cf", archive.name, "-C", root, "--sort=name", "--mtime=@0", "--exclude=./dev/*", "--exclude=./usr/share/*", ".")
        return archive.read()


def store(folder: Path, media_type: str, content: bytes) -> dict:
    """Returns the content's descriptor."""
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / digest).write_bytes(content)
    return dict(mediaType=media_type, digest=digest, size=len(content))
