"""What a service's own tests use. tests/libraries starts a real development node."""

import inspect
from pathlib import Path
from unittest import mock

import pytest
from conftest import Authority

from claviger import AsyncClient, AsyncCrypto, Client, ConfigError, Crypto
from claviger.testing import start_dev_node


@pytest.mark.parametrize("spec", [Client, Crypto])
def test_a_mock_of_the_blocking_client_returns_no_coroutines(spec: type[Crypto]) -> None:
    assert not inspect.iscoroutinefunction(inspect.unwrap(spec.decrypt))  # the check that Mock makes
    for client in (mock.Mock(spec=spec), mock.create_autospec(spec, instance=True)):
        client.decrypt.return_value = b"text"
        assert client.decrypt("a", b"") == b"text"
    with pytest.raises(TypeError, match="ciphertext"):
        client.decrypt("a")


def test_the_clients_implement_their_interfaces(authority: Authority) -> None:
    clients: tuple[Crypto, AsyncCrypto] = Client(authority.config()), AsyncClient(authority.config())
    for client, interface in zip(clients, (Crypto, AsyncCrypto), strict=True):
        for name in (name for name in vars(interface) if name[0] != "_" and name != "with_options"):
            assert inspect.signature(getattr(type(client), name)) == inspect.signature(getattr(interface, name))


@pytest.mark.parametrize(
    ("script", "timeout", "cause"),
    [(None, 60, "on PATH"), ("echo disk full >&2", 60, "disk full"), ("exec sleep 600", 0.1, "within 0.1 s")],
)
def test_a_node_that_does_not_start(tmp_path: Path, script: str | None, timeout: float, cause: str) -> None:
    program = tmp_path / "clavigerd"
    if script:
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o700)
    with pytest.raises(ConfigError, match=cause), start_dev_node(program, timeout=timeout):
        pass
