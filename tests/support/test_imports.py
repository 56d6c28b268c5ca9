"""No test imports another test, and no suite imports from another suite. What they share belongs in claviger_tests."""

import ast
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
PACKAGE = TESTS / "support/claviger_tests"
SUITE_MODULES = sorted(TESTS.glob("*/*.py"))
# These would load a module from a folder that is not on the path.
DETOURS = "sys.path", "spec_from_file_location", 'run_path(str(TOP / "tests'


def list_imports(file: Path) -> set[str]:
    """The first part of each imported module's name."""
    nodes = list(ast.walk(ast.parse(file.read_text())))
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [node.module or "" for node in nodes if isinstance(node, ast.ImportFrom)]
    return {name.split(".")[0] for name in names}


def list_forbidden_modules(file: Path) -> set[str]:
    helpers = {one.stem for one in file.parent.glob("*.py") if not one.name.startswith(("test_", "conftest"))}
    allowed = set() if file.is_relative_to(PACKAGE) else helpers
    return {module.stem for module in SUITE_MODULES} - allowed


@pytest.mark.parametrize("folder", sorted({module.parent for module in SUITE_MODULES}), ids=lambda folder: folder.name)
def test_a_suite_imports_only_its_own_helpers_and_the_package(folder: Path) -> None:
    for file in set(folder.rglob("*.py")) - {Path(__file__)}:
        assert not list_imports(file) & list_forbidden_modules(file), file
        assert not [detour for detour in DETOURS if detour in file.read_text()], file
