"""Only a new installation of the chart gets limits for the audit log. These tests use the real API server, and start no pod."""

import json
import tomllib

import pytest
import yaml
from chart_values import CHART, PAGE, REQUIRED, render
from claviger_tests import TOP, needs_isolation, read_block, run, wait_until
from control_plane import ControlPlane

COMMIT_OF_0_4_0 = "a5b4375f"
DEFAULTS = dict(keep_bytes="7168MiB", keep_days_min=3)
WARNING = "the audit log has no size limit"


@pytest.fixture(scope="module")
def control(tmp_path_factory):
    needs_isolation()
    with ControlPlane(tmp_path_factory.mktemp("audit")).started() as control:
        (control.folder / "values.yaml").write_text(json.dumps(REQUIRED))
        yield control


def apply(control, namespace, options="", chart=CHART):
    return control.shell(f"helm upgrade --install claviger {chart} -n {namespace} --create-namespace -f values.yaml {options}")


def parse_limits(config_map):
    return tomllib.loads(config_map["data"]["clavigerd.toml"]).get("audit", {})


def read_limits(control, namespace):
    return parse_limits(control.api("GET", f"api/v1/namespaces/{namespace}/configmaps/claviger").json())


def test_a_new_installation_gets_both_limits_and_keeps_them(control):
    for options in ("", "", "--reuse-values", "--reset-values"):
        assert WARNING not in apply(control, "new", options)
        assert read_limits(control, "new") == DEFAULTS

    apply(control, "new", "--set config.audit.keep_days_min=7")
    assert read_limits(control, "new") == DEFAULTS | dict(keep_days_min=7)

    apply(control, "new", "--set config.audit.keep_bytes=0")
    assert read_limits(control, "new") == dict(keep_bytes=0)

    apply(control, "new")
    assert read_limits(control, "new") == {}


@pytest.mark.parametrize("size, limit", [("100Gi", "71680MiB"), ("1.5Ti", "1101004MiB"), ("20G", "13351MiB"), ("2e10", "13351MiB")])
def test_the_limit_follows_the_size_of_the_volume(control, size, limit):
    assert f'"keep_bytes" = "{limit}"' in apply(control, "default", f"--dry-run=server --set-string storage.size={size}")


def test_no_default_limit_shortens_keep_days(control):
    assert WARNING in apply(control, "days", "--set config.audit.keep_days=400")
    assert read_limits(control, "days") == dict(keep_days=400)


def test_neither_an_upgrade_nor_a_reinstallation_starts_deleting(control):
    run("git", "archive", "--prefix=claviger/", "-o", control.folder / "old.tgz", f"{COMMIT_OF_0_4_0}:{CHART}", cwd=TOP)
    apply(control, "old", chart="./old.tgz")
    for options in ("--reuse-values", "", "--reset-values"):
        assert WARNING in apply(control, "old", options)
        assert read_limits(control, "old") == {}

    wait_until("the volumes exist", lambda: control.items("api/v1/namespaces/old/persistentvolumeclaims"))
    control.shell("helm uninstall claviger -n old")
    assert WARNING in apply(control, "old")
    assert read_limits(control, "old") == {}


@pytest.mark.parametrize("options", [[], ["--is-upgrade"]])
def test_without_a_cluster_only_the_values_set_limits(options):
    assert parse_limits(render(REQUIRED, *options)["ConfigMap/claviger"]) == {}

    values = yaml.safe_load(read_block(PAGE, "Before you begin", "yaml"))
    assert parse_limits(render(values, *options)["ConfigMap/claviger"]) == dict(keep_bytes="7GiB", keep_days_min=3)


def test_a_large_limit_stays_an_integer():
    values = REQUIRED | dict(config=dict(audit=dict(keep_bytes=70_000_000_000)))
    assert '"keep_bytes" = 70000000000\n' in render(values)["ConfigMap/claviger"]["data"]["clavigerd.toml"]
