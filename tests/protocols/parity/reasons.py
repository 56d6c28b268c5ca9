"""Why Claviger answers some rows differently. "What differs" in docs/migrating.md has each reason that a program can notice."""

IN_ALL_ANSWERS = {"request_id": "It is empty. A caller names its request for the audit log with the header X-Request-Id."}

# Claviger accepts more.
LENIENT = "Claviger 0.5.0 accepted this with the only meaning that it can have, and released requests keep working."
OLD_HASH = "verify accepts the HMAC that the path hmac makes for the same fields, as Vault does."
ONLY_THAT_ITEM = "A malformed item fails alone. The old server refuses the whole batch."
LONG_BATCHES = "By default, OpenBao refuses a request with more than 1,000 strings. Vault does not."
MORE_FIELDS = "Claviger 0.5.0 had this field, and released fields stay."

# Claviger refuses in another way.
CALLERS_FAULT = "The old server answers a wrong request with 500, which makes clients repeat it."
WHOLE_KEY = "No item of this batch can succeed with this key and these options, so the status says so."
NOT_IMPORTED = "The path names no imported key, so it keeps the answer that Claviger has released."
INVALID = "A signature that is not well-formed is invalid like any other."

# Claviger refuses for safety.
FORGERIES = "Associated data under a convergent nonce lets others forge ciphertexts."
PADDING = "OpenBao ignores padding_scheme, and gives OAEP to a caller that asks for another padding."
AMBIGUOUS = "The request can mean two things, and one of them would give a wrong result without an error."
NO_EXPORT = "No key leaves Claviger in plaintext."
SHARED = "The old server could not read what a new key or version writes."
ADMINISTRATORS = "Only administrators bring retired versions back."
NAME_STAYS = "DELETE schedules the destruction, which can be undone, so the name stays taken."

# Claviger lacks this.
LIMIT = "It is beyond a limit in docs/protocols/transit.md."
HASHES = "Claviger has only sha2-256, sha2-384 and sha2-512."
SALTS = "The salt of RSA-PSS is as long as the digest, or as long as possible."
ONE_USE = "An asymmetric key has one use: it makes no HMACs, and an RSA key either signs or decrypts."
KEY_TYPES = "Claviger has no XChaCha20, no derived Ed25519, and generates HMAC keys of 32 bytes."
PATHS = "Claviger does not serve this path."
JSON_ONLY = "The body must be one JSON object, whose fields have their documented types."
