"""Foundry's cast, with the lines of docs/protocols/foundry.md."""

from aws_pages import connect_product
from claviger_tests.aws import isolated
from claviger_tests.manual_node import PRODUCTS, Cluster, cluster
from claviger_tests.node import run, running

PAGE, PROGRAMS = "protocols/foundry", PRODUCTS / "foundry/bin"
# Ethereum refuses a signature with a high S, and about half of all ECDSA signatures have one.
TRANSACTIONS = 8


def test_cast_signs_a_message_and_a_chain_accepts_its_transactions(cluster: Cluster):
    connect_product(cluster, PAGE)
    cluster.shell(f'export PATH="{PROGRAMS}:$PATH" ETH_RPC_URL=http://127.0.0.1:8545')
    cast = lambda *words: run("cast", *words, env=cluster.product_variables(), cwd=cluster.folder)
    sign, send = cluster.read_blocks(PAGE, "Sign", "sh")
    address, signature = cluster.shell(sign).split()
    cast("wallet", "verify", "--address", address, "order 17", signature)
    with running(cluster.folder / "anvil.log", lambda: cast("chain-id"), "anvil", env=cluster.product_variables()):
        cast("rpc", "anvil_setBalance", address, hex(10**18))
        cluster.shell(send * TRANSACTIONS)
        assert int(cast("nonce", address)) == TRANSACTIONS
        assert int(cast("balance", send.split()[-1])) == TRANSACTIONS * 10**9
