"""Foundry's cast, with the lines of docs/protocols/foundry.md."""

import pytest
from aws_pages import connect_product
from claviger_tests import run, running
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

pytestmark = pytest.mark.usefixtures("isolated")

PAGE, PROGRAMS = "protocols/foundry", PRODUCTS / "foundry/bin"
# Ethereum refuses a signature with a high S, and about half of all ECDSA signatures have one.
TRANSACTIONS = 8


def test_cast_signs_a_message_and_a_chain_accepts_its_transactions(manual: ManualNode):
    connect_product(manual, PAGE)
    manual.shell(f'export PATH="{PROGRAMS}:$PATH" ETH_RPC_URL=http://127.0.0.1:8545')
    cast = lambda *words: run("cast", *words, env=manual.product_variables(), cwd=manual.folder)
    sign, send = manual.read_blocks(PAGE, "Sign", "sh")
    address, signature = manual.shell(sign).split()
    cast("wallet", "verify", "--address", address, "order 17", signature)
    with running(manual.folder / "anvil.log", lambda: cast("chain-id"), "anvil", env=manual.product_variables()):
        cast("rpc", "anvil_setBalance", address, hex(10**18))
        manual.shell(send * TRANSACTIONS)
        assert int(cast("nonce", address)) == TRANSACTIONS
        assert int(cast("balance", send.split()[-1])) == TRANSACTIONS * 10**9
