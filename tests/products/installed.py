"""Where `setup` has unpacked the products."""

import os
from pathlib import Path

PRODUCTS = Path(os.environ["CLAVIGER_TEST_PRODUCTS"])
