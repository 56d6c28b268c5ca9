"""What load balancers and operators see while a node stops, restarts, or cannot reach its peers."""

import http.client
import json
import ssl
from base64 import b64encode

import pytest
from claviger_tests import Cluster, Member, read_reason, refusal, run, wait_until

# The test ends the draining itself, with a second signal.
LONG_DRAIN = {"listen.drain_ms": 300_000, "log.format": "json"}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, opens_itself=True) as cluster:
        yield cluster


def connect_to_transit(node):
    context = ssl.create_default_context(cafile=node.ca)
    context.load_cert_chain(*node.certificate("app"))
    return http.client.HTTPSConnection("127.0.0.1", node.transit, context=context, timeout=60)


def ask(connection, path, body=None):
    connection.request("POST" if body else "GET", path, body and json.dumps(body))
    response = connection.getresponse()
    response.read()
    return response


def refuse_repeated_names(pairs):
    assert len(dict(pairs)) == len(pairs), pairs


def test_a_stopping_node_fails_its_health_checks_and_still_answers(cluster):
    (node,) = cluster.start([Member(cluster, 1, LONG_DRAIN)])
    name = cluster.create_key()
    encrypt = f"/v1/default/encrypt/{name.split('/')[-1]}", {"plaintext": b64encode(b"hello").decode()}
    kept = connect_to_transit(node)
    first = ask(kept, *encrypt)
    assert (first.status, first.getheader("Connection")) == (200, None)

    node.process.terminate()
    wait_until("the health check fails", lambda: not node.is_serving())
    assert ask(connect_to_transit(node), "/v1/sys/health").status == 503
    assert node.inspect("operator", "status", "--ready").returncode == 1
    assert node.read_metric("serving") == 0

    assert read_reason(node.start_call("Encrypt", name)) == "ok"
    node.connect(node.kmip).close()
    last = ask(kept, *encrypt)
    assert (last.status, last.getheader("Connection")) == (200, "close")
    assert ask(connect_to_transit(node), *encrypt).status == 200

    node.process.terminate()
    assert node.process.wait(60) == 0

    lines = [line for line in node.log.read_text().splitlines() if line.startswith("{")]
    assert any("next feature level" in line for line in lines)
    for line in lines:
        json.loads(line, object_pairs_hook=refuse_repeated_names)


def test_a_node_drains_by_default(cluster):
    (node,) = cluster.start([Member(cluster, 1)])

    node.process.terminate()
    assert node.process.wait(60) == 0
    assert "draining: health checks fail, and calls are still answered ms=5000" in node.log.read_text()


def test_a_restarted_voter_is_not_ready_until_its_peers_reach_it(cluster):
    nodes = [Member(cluster, number) for number in (1, 2, 3)]
    relays = [node.put_behind_relay() for node in nodes]
    cluster.start(nodes)
    leader = nodes[0].read_status()["leader"]
    node, relay = next((node, relay) for node, relay in zip(nodes, relays) if node.number != leader)

    def read_own_reason():
        return next(one["not_serving_reason"] for one in node.read_status()["nodes"] if one["node"] == node.number)

    wait_until("the node has applied every change", lambda: node.admin("role", "list"))
    node.kill()
    relay.is_refusing = True
    node.start()
    wait_until("the node is open", lambda: read_own_reason() not in ("sealed", "not_founded"))
    wait_until("only its peers are missing", lambda: read_own_reason() in ("not_reached_by_peers", ""))
    assert read_own_reason() == "not_reached_by_peers"
    assert node.inspect("operator", "status", "--ready").returncode == 1
    assert "open, but not ready: restarted" in node.inspect("operator", "status").stdout
    node.connect(node.kmip).close()

    relay.is_refusing = False
    node.wait_until_serving()


def test_init_status_and_the_log_say_why_a_peer_is_unreachable(cluster):
    from_another_ca, stopped = Member(cluster, 3), Member(cluster, 4)
    from_another_ca.peer_ca = "strangers"
    run("claviger", "cert", "create-ca", "--out", cluster.folder / "strangers")
    node = Member(cluster, 1, {"peers.2": "node-2.invalid:7002"})
    from_another_ca.start(peers=[from_another_ca])
    node.start(peers=[node, from_another_ca, stopped])

    refused = refusal(node.admin, "operator", "init", "--administrator", cluster.administrator, "--static-slot", "--deadline-ms", 5000)
    assert "node 2 cannot be reached: its name does not resolve" in refused

    causes = "Node 2: its name does not resolve", "Node 3: its certificate is expired or not trusted", "Node 4: its host refuses"
    wait_until("the status names each cause", lambda: all(cause in node.inspect("operator", "status").stdout for cause in causes))
    assert node.log.read_text().count("its name does not resolve; check the address and DNS peer=") == 1
