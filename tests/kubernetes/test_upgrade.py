"""A pod encrypts without retries while the last release is upgraded, and while each node is evicted. The tests run in this order."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from claviger_tests import TOP, read_block, run
from steady_caller import SteadyCaller
from virtual_cluster import BASE_IMAGE
from workstation import INSTALLATION, OPERATIONS, SLOW_PROBE, Workstation

OLD_PROGRAMS = Path(os.environ["CLAVIGER_TEST_OLD_PROGRAMS"])
OLD_COMMIT = "c98cae2d"
OLD_VERSION = "0.5.0"


@pytest.fixture(scope="module")
def caller(desk: Workstation) -> SteadyCaller:
    """Installs the last release with its own chart, page and command line."""
    desk.cluster.registry.push_claviger(OLD_VERSION, OLD_PROGRAMS, BASE_IMAGE)
    (desk.folder / "deploy").unlink()
    run("git", "archive", "-o", desk.folder / "old.tar", OLD_COMMIT, "deploy/helm", INSTALLATION, cwd=TOP)
    desk.shell("tar -xf old.tar")
    page = str(desk.folder / INSTALLATION)
    values_file = desk.folder / "values.yaml"
    desk.write_values(values_file.name, read_block(page, "Before you begin", "yaml"))
    values = values_file.read_text()
    if desk.cluster.is_emulated():
        values_file.write_text(re.sub("readinessProbe: .*", "", values))
        slow_down_probe(desk.folder / "deploy/helm/claviger/templates/nodes.yaml")

    desk.env["PATH"] = f"{OLD_PROGRAMS}:{os.environ['PATH']}"
    desk.install(page)

    del desk.env["PATH"]
    shutil.rmtree(desk.folder / "deploy")
    (desk.folder / "deploy").symlink_to(TOP / "deploy")
    values_file.write_text(values)
    return SteadyCaller(desk)


def slow_down_probe(template: Path) -> None:
    """The old chart has no values for its probe."""
    probe = dict(SLOW_PROBE)
    text = template.read_text().replace('"1500"', f'"{probe.pop("deadlineMs")}"')
    for name, value in probe.items():
        text = re.sub(rf"{name}: \d+", f"{name}: {value}", text)
    template.write_text(text)


def restart_by_eviction(desk: Workstation, node: int) -> None:
    desk.evict(node)
    desk.open_node(node)
    desk.wait_for_ready_nodes(1, 2, 3)


def test_the_caller_notices_the_eviction_of_an_old_pod(desk: Workstation, caller: SteadyCaller):
    """Shows that the other tests can fail: the last release closes its ports before the Service has dropped the pod."""
    with pytest.raises(AssertionError, match="of these calls failed"), caller.expecting_no_failure(handovers=1):
        restart_by_eviction(desk, desk.read_leader())


def test_no_call_fails_during_a_rolling_upgrade(desk: Workstation, caller: SteadyCaller):
    leader = desk.read_leader()
    script = read_block(OPERATIONS, "Upgrade or change a setting")
    with caller.expecting_no_failure(handovers=1):
        printed = desk.follow(script)

    assert re.search(rf"nodes \d \d {leader} were restarted", printed), printed
    for node in (1, 2, 3):
        assert OLD_VERSION not in desk.execute(f"claviger-{node}-0", "clavigerd --version")
    assert "nothing was restarted" in desk.follow(script)


def test_no_call_fails_during_the_eviction_of_each_node(desk: Workstation, caller: SteadyCaller):
    leader = desk.read_leader()
    followers = {1, 2, 3} - {leader}
    for node in (*followers, leader):
        with caller.expecting_no_failure(handovers=int(node == leader)):
            restart_by_eviction(desk, node)
        desk.assert_decrypts(node)


def test_the_pod_monitor_finds_the_metrics(desk: Workstation, caller: SteadyCaller):
    """The values of the last release's page turn `monitoring` on."""
    monitor = json.loads(desk.shell("kubectl -n claviger get podmonitor claviger -o json"))["spec"]
    selector = ",".join(f"{name}={value}" for name, value in monitor["selector"]["matchLabels"].items())
    pods = desk.cluster.items("pods", "-n", "claviger", "-l", selector)
    assert len(pods) == 3

    for pod in pods:
        ports = {port["name"]: port["containerPort"] for port in pod["spec"]["containers"][0]["ports"]}
        address = f"{pod['status']['podIP']}/{ports[monitor['podMetricsEndpoints'][0]['port']]}"
        scrape = rf"exec 3<> /dev/tcp/{address}; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3"
        assert "\nclaviger_serving 1" in desk.execute("claviger-1-0", scrape)
