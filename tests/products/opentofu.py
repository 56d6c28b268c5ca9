"""Runs OpenTofu as a product of the manual."""


from claviger_tests import run
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

PLUGINS = PRODUCTS / "conda/plugins"


def tofu(manual: ManualNode, verb: str, *words: str) -> str:
    return run("tofu", *verb.split(), "-no-color", *words, env=manual.product_variables() | dict(CHECKPOINT_DISABLE="1"), cwd=manual.folder)
