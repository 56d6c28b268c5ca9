"""A throwaway Debian machine with the PKCS #11 module's package, on which tests follow docs/pkcs11.md against three real nodes.

The machine is a mount and PID namespace. Overlays add the unpacked programs to /usr, and keep all changes to /usr, /etc and /var in memory.
So the page's paths work as written, and no daemon outlives its test.
"""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import P256, TOP, Cluster, needs_isolation, new_tenant_name, read_blocks, run, skip
from installed import PRODUCTS

P384, RSA, ED25519 = "ec_sign_p384_sha384", "rsa_sign_2048", "ec_sign_ed25519"
SETTINGS = "/etc/claviger-pkcs11/config.toml"
# The namespace's first process. When its standard input closes, it exits, and the kernel ends all the others.
BOOT = """
layers=$1 products=$2
mount -t tmpfs tmpfs "$layers"
for folder in usr etc var; do
  lower=/$folder
  [ $folder != usr ] || lower=$products/pkcs11/usr:$products/osslsigncode/usr:/usr
  mkdir "$layers/$folder" "$layers/$folder.work"
  mount -t overlay overlay -o "lowerdir=$lower,upperdir=$layers/$folder,workdir=$layers/$folder.work" /$folder
done
mount -t tmpfs -o mode=755 tmpfs /run
rm -rf /etc/{claviger-pkcs11,pkcs11,nginx,ssh,knot} /var/{lib,log}/{nginx,knot}
mkdir /etc/{nginx,ssh,knot} /var/{lib,log}/{nginx,knot}
# OpenSSH takes the home folder from this file, and not from HOME.
sed -i "/^root:/s|:[^:]*:\\([^:]*\\)$|:$PWD:\\1|" /etc/passwd
echo '127.0.0.1 www.example.org server.example.org' > "$layers/hosts"
mount --bind "$layers/hosts" /etc/hosts
echo ready
read -r _
"""


class Machine:
    """Commands run as root in `folder`, which is also root's home. Each machine has a tenant of its own in place of `acme`."""

    def __init__(self, nodes: Cluster, folder: Path, holder_pid: int):
        self.nodes, self.folder, self.holder_pid = nodes, folder, holder_pid
        self.tenant = new_tenant_name()
        self.key = f"tenants/{self.tenant}/keys/web"
        self.token = "claviger"
        self.variables = dict(HOME=str(folder), PATH=f"/usr/sbin:/usr/bin:{Path(shutil.which('claviger')).parent}")

    def path(self, absolute: str) -> Path:
        return Path(f"/proc/{self.holder_pid}/root{absolute}")

    def read_blocks(self, heading: str, language: str = "sh") -> list[str]:
        """With our addresses, tenant and token."""
        return [self._adapt(block) for block in read_blocks("docs/pkcs11.md", heading, language)]

    def _adapt(self, text: str) -> str:
        for number, node in enumerate(self.nodes.nodes, 1):
            host = f"node{number}.example.org"
            text = text.replace(f"{host}:7001", node.address).replace(f"{host}:7004", node.token_address)
        text = text.replace("tenants/acme/", f"tenants/{self.tenant}/").replace('"acme"', f'"{self.tenant}"')
        return text.replace("token=claviger", f"token={self.token}").replace("x86_64", os.uname().machine)

    def enter(self, *command: object) -> list[object]:
        namespaces = f"/proc/{self.holder_pid}/ns"
        return ["nsenter", f"--mount={namespaces}/mnt", f"--pid={namespaces}/pid_for_children", "env", "--chdir", self.folder, *command]

    def shell(self, lines: str, **variables: str) -> str:
        """Returns standard output and standard error."""
        return run(*self.enter("bash", "-euo", "pipefail", "-c", f"exec 2>&1\n{lines}"), env=self.variables | variables)

    def administer(self, lines: str) -> str:
        return self.shell(lines, **self.nodes.variables("me"))

    def install(self, package: Path) -> None:
        (self.folder / package.name).symlink_to(package)
        self.variables["MODULE"] = self.shell(self.read_blocks("Install")[0] + "printenv MODULE").splitlines()[-1]

    def connect(self, algorithm: str = P256) -> None:
        """Creates the key `web` and the settings. `web.pem` is the public key, as the nodes report it without the module."""
        self.token = "claviger-ed25519" if algorithm == ED25519 else "claviger"
        self.shell(f"mkdir pki; ln -s {self.nodes.folder}/callers pki/")
        self.administer(self.read_blocks("Connect")[0].replace(P256, algorithm) + f"claviger key public {self.key} > web.pem")
        self.shell("cp client.crt client.key pki/callers/ca.crt /etc/claviger-pkcs11/")
        self.path(SETTINGS).write_text(self.read_blocks("Connect", "toml")[0])

    def certify(self, usage: str, label: str = "web") -> None:
        """Writes `web.crt` for the page's request. `chain.crt` holds its intermediate CA and `root.crt`."""
        new_ca = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -addext keyUsage=keyCertSign"
        if not (self.folder / "chain.crt").exists():
            self.shell(f"""
                {new_ca} -subj /CN=Root -keyout root.key -out root.crt
                {new_ca} -subj /CN=Intermediate -keyout intermediate.key -out intermediate.crt -CA root.crt -CAkey root.key
                cat intermediate.crt root.crt > chain.crt
            """)
        self.shell(self.read_blocks("OpenSSL")[2].replace("object=web", f"object={label}"))
        (self.folder / "web.ext").write_text(f"keyUsage=digitalSignature\nextendedKeyUsage={usage}\nsubjectAltName=DNS:www.example.org\n")
        self.shell("openssl x509 -req -in web.csr -CA intermediate.crt -CAkey intermediate.key -extfile web.ext -out web.crt")

    def prefer_conda(self) -> None:
        """Puts Java 25 and OpenSSH 10.5 before Debian's. OpenSSL stays Debian's, which has the engine."""
        self.shell(f"mkdir /usr/conda; ln -s {PRODUCTS}/pkcs11_conda/bin/{{java,jarsigner,keytool,ssh*}} /usr/conda/")
        self.variables["PATH"] = f"/usr/conda:{self.variables['PATH']}"

    def read_public_key(self, certificate: str) -> str:
        return run("openssl", "x509", "-in", self.folder / certificate, "-noout", "-pubkey")

    @property
    def public_key(self) -> str:
        return (self.folder / "web.pem").read_text()


@pytest.fixture(scope="session")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    needs_isolation()
    if os.geteuid() != 0:
        skip("these tests need root, to mount overlays and to change users")
    folder, library = tmp_path_factory.mktemp("package"), "libclaviger_pkcs11_module.so"
    shutil.copy(Path(shutil.which("claviger")).with_name(library), folder)
    run(TOP / "deploy/package/pkcs11.sh", folder, folder, env=dict(FOR_THIS_MACHINE="1", QUICK="1", DPKG_DEB_COMPRESSOR_TYPE="none"))
    return next(folder.glob("*.deb"))


@pytest.fixture(scope="module")
def nodes(package: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("nodes"), opens_itself=True, domain="example.org") as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def machine(package: Path, nodes: Cluster, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    unshare = "unshare", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--mount-proc"
    command = *unshare, "bash", "-euc", BOOT, "boot", tmp_path_factory.mktemp("layers"), PRODUCTS
    with contextlib.ExitStack() as stack:
        stack.callback(nodes.heal)
        holder = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        assert holder.stdout.readline() == "ready\n"
        one = Machine(nodes, tmp_path, holder.pid)
        one.install(package)
        yield one
