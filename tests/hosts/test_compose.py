"""deploy/docker/README.md, with the real Docker Compose and podman as its engine."""

import json

from claviger_tests import read_section
from claviger_tests.hosts.fixtures import OPEN_FILES_MAX
from claviger_tests.hosts.machines import Machine

PAGE = "deploy/docker/README.md"
# Takes away the limits that a container inside a test machine cannot have.
OVERRIDE = "services:" + "".join(f"""
  node-{n}:
    ulimits: !override {{ core: 0, nofile: {OPEN_FILES_MAX} }}
    mem_limit: !reset null
    memswap_limit: !reset null
""" for n in (1, 2, 3))


def wait_until_healthy(host: Machine) -> None:
    host.wait_for("[ $(docker inspect --format '{{.State.Health.Status}}' claviger-node-{1,2,3}-1 | grep -cx healthy) = 3 ]")


def test_compose_page(container_host: Machine) -> None:
    host = container_host
    host.run("cp -r /usr/share/doc/claviger/deploy .; cd deploy/docker")
    (host.home / "deploy/docker/compose.override.yml").write_text(OVERRIDE)
    for heading in ("Create the certificates", "Start the nodes", "Initialize the cluster"):
        host.run(read_section(PAGE, heading))
    assert "unhealthy" in host.attempt("sudo podman healthcheck run claviger-node-1-1").stdout
    host.run(read_section(PAGE, "Open the cluster"))
    wait_until_healthy(host)
    host.run("claviger key create invoices")

    host.run(read_section(PAGE, "Renew the certificates"))
    renewed = (host.home / "deploy/docker/pki/node-1/server.pem").read_text().splitlines()[1]
    host.wait_for(f"(openssl s_client -connect 127.0.0.1:7011 || true) | grep -F '{renewed}'")
    host.run("claviger operator status")
    host.run(f"openssl x509 -in pki/node-3/server.pem -checkend {760 * 86_400}; openssl x509 -in pki/node-3/peer.pem -checkend {3_600 * 86_400}")

    # The engine still restarts a node after that reload. The node comes back sealed, with its volume.
    (container,) = json.loads(host.run("docker inspect claviger-node-1-1"))
    host.run(f"sudo kill -KILL {container['State']['Pid']}")
    host.wait_for("(claviger operator status --addr 127.0.0.1:7011 || true) | grep -w sealed")
    host.run(read_section(PAGE, "Open a restarted node"))
    wait_until_healthy(host)
    assert "invoices" in host.run("claviger key list --addr 127.0.0.1:7011")
