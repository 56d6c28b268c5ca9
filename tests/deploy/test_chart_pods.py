"""What the chart renders for restarts, monitoring and regions. These tests need only `helm` and `promtool`."""

import json
import tomllib
from pathlib import Path

import pytest
import yaml
from chart_values import PAGE, REQUIRED, render
from claviger_tests import read_block, run

BACKUP = dict(backup=dict(enabled=True, to="s3://keys/prod", lineage="a"))
ADDRESSES = {"1": "one.example.org", "4": "four.example.org", "5": "10.2.0.5"}
ISSUERS = dict(certManager=dict(enabled=True, callersIssuer=dict(name="callers"), peersIssuer=dict(name="peers")))


def render_pod(values: dict, number: int = 1) -> dict:
    return render(REQUIRED | values)[f"StatefulSet/claviger-{number}"]["spec"]["template"]


def parse_config(resources: dict[str, dict]) -> dict:
    return tomllib.loads(resources["ConfigMap/claviger"]["data"]["clavigerd.toml"])


def test_the_example_values_need_no_operator():
    resources = render(yaml.safe_load(read_block(PAGE, "Before you begin", "yaml")))
    assert not any("coreos" in one["apiVersion"] for one in resources.values())
    assert "ValidatingAdmissionPolicy/claviger.keys" in resources


def test_an_older_kubernetes_gets_no_admission_policy():
    assert "ValidatingAdmissionPolicy/claviger.keys" not in render(REQUIRED | dict(deletionProtection=True), "--kube-version", "1.29.0")


@pytest.mark.parametrize("config", [None, dict(audit=None, hsm=None, peers=None, listen=None)])
def test_an_empty_config_changes_nothing(config: dict | None):
    assert render(REQUIRED | dict(config=config)) == render(REQUIRED)


def test_new_settings_outdate_a_pod_but_new_members_do_not():
    pod = render_pod({})
    assert render_pod(dict(nodes=[1, 3, 4], retired=[2], addresses={"5": "five.example.org"})) == pod

    for values in dict(config=dict(log=dict(level="debug"))), dict(location="north"):
        assert render_pod(values)["metadata"]["annotations"]["claviger/settings"] != pod["metadata"]["annotations"]["claviger/settings"]


def test_the_grace_period_covers_the_wait_and_the_drain():
    spec = render_pod(dict(preStopSeconds=20, config=dict(listen=dict(drain_ms=120_000))))["spec"]
    assert spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"] == ["sleep", "20"]
    assert spec["terminationGracePeriodSeconds"] > 140


def test_the_probe_takes_values():
    probe = render_pod(dict(readinessProbe=dict(timeoutSeconds=30, deadlineMs=20_000)))["spec"]["containers"][0]["readinessProbe"]
    assert (probe["timeoutSeconds"], probe["periodSeconds"], probe["exec"]["command"][-1]) == (30, 2, "20000")


def test_reused_values_without_the_new_keys_get_the_defaults():
    assert render(REQUIRED | BACKUP | dict(preStopSeconds=None, readinessProbe=None, doctor=None)) == render(REQUIRED | BACKUP)


def test_cert_manager_names_the_headless_service_and_the_address():
    resources = render(REQUIRED | ISSUERS | dict(nodes=[4, 5, 6], addresses=ADDRESSES))
    assert {"claviger-nodes.keys", "four.example.org"} <= set(resources["Certificate/claviger-4-server"]["spec"]["dnsNames"])
    assert "10.2.0.5" in resources["Certificate/claviger-5-server"]["spec"]["ipAddresses"]


def test_a_second_region_knows_the_other_nodes_until_they_are_retired():
    values = REQUIRED | BACKUP | dict(nodes=[4, 5, 6], location="south", addresses=ADDRESSES, nodeServices={"1": {}, "4": {}})
    resources = render(values)
    assert parse_config(resources)["node"]["location"] == "south"
    assert parse_config(resources)["peers"] == {
        "1": "one.example.org:7002", "4": "four.example.org:7002", "5": "10.2.0.5:7002", "6": "claviger-6-0.claviger-nodes.keys.svc:7002",
    }

    [doctor] = resources["CronJob/claviger-doctor"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    assert doctor["env"][0]["value"].endswith("claviger-6-0.claviger-nodes:7001,one.example.org:7001")

    assert "Service/claviger-1" not in resources
    assert resources["Service/claviger-4"]["spec"]["publishNotReadyAddresses"]
    assert "one.example.org" not in json.dumps(render(values | dict(retired=[1])))


def test_a_witness_gets_no_calls_and_can_become_ready():
    resources = render(REQUIRED | dict(nodes=[7], witness=True))
    assert parse_config(resources)["node"]["witness"]
    assert "Service/claviger" not in resources
    assert "exec" not in resources["StatefulSet/claviger-7"]["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]


def test_prometheus_finds_the_metrics_of_the_backup():
    resources = render(REQUIRED | BACKUP | dict(monitoring=dict(enabled=True)))
    monitor = resources["PodMonitor/claviger-backup"]["spec"]
    pod = resources["Deployment/claviger-backup-on-change"]["spec"]["template"]
    assert monitor["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert monitor["podMetricsEndpoints"][0]["port"] == pod["spec"]["containers"][1]["ports"][0]["name"]


@pytest.mark.parametrize("succeeded_at, alerts", [(110, 0), (10, 1), (None, 1)])
def test_a_failed_daily_check_fires_an_alert(tmp_path: Path, succeeded_at: int | None, alerts: int):
    resources = render(REQUIRED | BACKUP | dict(monitoring=dict(enabled=True, rules=False)))
    (tmp_path / "rules.json").write_text(json.dumps(resources["PrometheusRule/claviger"]["spec"]))

    times = dict(schedule=100, successful=succeeded_at)
    series = [
        dict(series=f'kube_cronjob_status_last_{name}_time{{namespace="keys",cronjob="claviger-doctor"}}', values=f"{time}x70")
        for name, time in times.items() if time
    ]
    count = 'count(ALERTS{alertname="ClavigerDoctorJobFails",alertstate="firing"}) or vector(0)'
    check = dict(expr=count, eval_time="65m", exp_samples=[dict(value=alerts)])
    test = dict(interval="1m", input_series=series, promql_expr_test=[check])
    (tmp_path / "test.json").write_text(json.dumps(dict(rule_files=["rules.json"], tests=[test])))
    run("promtool", "test", "rules", "test.json", cwd=tmp_path)
