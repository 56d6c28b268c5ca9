"""The fixtures of this suite."""

pytest_plugins = [
    "claviger_tests.aws",
    "claviger_tests.development_node",
    "claviger_tests.hsm",
    "claviger_tests.manual_node",
    "claviger_tests.pkcs11.host",
    "claviger_tests.recovered_cluster",
    "pkcs11_machine",
]
