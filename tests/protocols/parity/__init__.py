"""One table of requests, which test_transit_parity.py sends to OpenBao and to Claviger. `reasons` explains each difference."""

from parity import encryption, keys, signatures, tokens
from parity.table import Row

# While the tenant is shared with the old server.
SHARED_TOPICS: dict[str, list[Row]] = {
    "encryption": encryption.ROWS,
    "signatures": signatures.ROWS,
    "keys": keys.ROWS,
    "tokens": tokens.ROWS,
}
# After an administrator has ended that.
FINISHED_TOPICS: dict[str, list[Row]] = {
    "changes": keys.CHANGES,
}
