"""The functions of the Node example, with other calls than its own. `setup-examples` has installed it."""

import os
from pathlib import Path

import pytest
from claviger_tests import TOP, Cluster, run

SOURCE = (TOP / "client/javascript-example/example.js").read_text()


def run_calls(calls: str, key: str, variables: dict[str, str]) -> str:
    program = SOURCE.partition("\ntry {")[0] + calls + "; client.close();"
    folder = Path(os.environ["CLAVIGER_TEST_EXAMPLES"], "client/javascript-example")
    return run("node", "--input-type=module", "-", key, input=program, env=variables, cwd=folder)


@pytest.mark.parametrize("fields", ["plaintext: 7", "plaintext: {}", "context: [{name: 'id', value: 7}]", "plain_text: Buffer.alloc(1)"])
def test_a_wrong_field_is_refused(cluster: Cluster, key: str, fields: str) -> None:
    with pytest.raises(AssertionError, match=r"serialization failure: .*(wrong type|has no field)"):
        run_calls(f'await call("Encrypt", {{name, {fields}}})', key, cluster.variables())


def test_a_field_may_be_spelled_as_in_the_manual(cluster: Cluster, key: str) -> None:
    with pytest.raises(AssertionError, match="INVALID_ARGUMENT"):
        run_calls('await call("Encrypt", {name, read: {min_revision: "999999999"}})', key, cluster.variables())


def test_a_sealed_node_is_left(cluster: Cluster, key: str) -> None:
    cluster.nodes[0].seal()
    variables = cluster.variables() | {"CLAVIGER_ADDR": ",".join(node.address for node in cluster.nodes)}
    assert run_calls('console.log((await call("Encrypt", {name})).version)', key, variables) == "1\n"
