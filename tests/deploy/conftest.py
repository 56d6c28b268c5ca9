"""The fixtures of this suite."""

pytest_plugins = ["claviger_tests.development_node"]
