"""Looks at Transit health, the KMIP handshake, `claviger_serving` and the alerts: `observers.py FOLDER PROMETHEUS`."""

import functools
import http.client
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

from history import NETWORK_ERRORS, REPOSITORY, TIMEOUT_SECONDS, Json, Run, describe, request

HEALTH_PERIOD_SECONDS = 1
# A TLS handshake, or a page of metrics, costs a node as much as several calls.
EXPENSIVE_PERIOD_SECONDS = 2
# src/checker/alerts.rs allows for this interval.
PROMETHEUS_INTERVAL = "5s"
# On the loopback of the observer's namespace.
PROMETHEUS_PORT = 9090


def observe(run: Run, signal: str, node: Json, period_seconds: float, is_serving: Callable[[], bool | None]) -> None:
    for _ in run.pace(period_seconds):
        observation: Json = {"signal": signal, "node": node["id"], "began": time.monotonic_ns()}
        try:
            observation.update(serving=is_serving())
        except NETWORK_ERRORS as error:
            observation.update(serving=False, detail=describe(error))
        run.append("observations.jsonl", observation)


def observe_transit_health(run: Run, node: Json) -> None:
    connection = run.connect_transit(node, run.tls_context(run.settings["services"][0]))
    observe(run, "transit_health", node, HEALTH_PERIOD_SECONDS, lambda: request(connection, "/v1/sys/health")[0] == 200)


def observe_kmip_handshake(run: Run, node: Json) -> None:
    context = run.tls_context(run.settings["services"][1])

    def shake_hands() -> bool:
        run.connect_kmip(node, context).close()
        return True

    observe(run, "kmip_handshake", node, EXPENSIVE_PERIOD_SECONDS, shake_hands)


def observe_metric(run: Run, node: Json) -> None:
    connection = http.client.HTTPConnection(node["host"]["ip"], run.ports["metrics"], timeout=TIMEOUT_SECONDS)

    def read_gauge() -> bool | None:
        sample = re.search(r"^claviger_serving (\S+)$", request(connection, "/metrics")[1], re.MULTILINE)
        connection.close()
        return float(sample[1]) == 1 if sample else None

    observe(run, "metric", node, EXPENSIVE_PERIOD_SECONDS, read_gauge)


def write_targets(run: Run, path: pathlib.Path) -> None:
    """Lets Prometheus scrape the current members, as an operator would after a change."""
    members = json.loads((run.folder / "members.json").read_text())
    nodes = [node for node in run.nodes if node["id"] in members["voters"] + members["learners"]]
    text = json.dumps([{"targets": [f"{node['host']['ip']}:{run.ports['metrics']}" for node in nodes]}])
    if not path.exists() or path.read_text() != text:
        draft = path.with_suffix(".new")
        draft.write_text(text)
        draft.rename(path)


def start_prometheus(run: Run, folder: pathlib.Path) -> subprocess.Popen[bytes]:
    timing = {"scrape_interval": PROMETHEUS_INTERVAL, "evaluation_interval": PROMETHEUS_INTERVAL}
    config = {
        "global": {**timing, "scrape_timeout": f"{TIMEOUT_SECONDS}s"},
        "rule_files": [str(REPOSITORY / "deploy" / "prometheus" / "claviger.rules.yml")],
        "scrape_configs": [{"job_name": "claviger", "file_sd_configs": [{"files": ["targets.json"]}]}],
    }
    # JSON is YAML.
    (folder / "prometheus.yml").write_text(json.dumps(config))
    write_targets(run, folder / "targets.json")
    command = [sys.argv[2], "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]
    return subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{PROMETHEUS_PORT}"], cwd=folder)


def query_prometheus(path: str) -> Json | None:
    """None if Prometheus is not ready. The checker notices if it never is."""
    connection = http.client.HTTPConnection("127.0.0.1", PROMETHEUS_PORT, timeout=TIMEOUT_SECONDS)
    try:
        status, text = request(connection, "/api/v1/" + path)
    except NETWORK_ERRORS:
        return None
    connection.close()
    return json.loads(text)["data"] if status == 200 else None


def save_rules_once_scraping(run: Run) -> bool:
    """Saves the `for` of each critical alert. False until the first scrape: alerts mean nothing before."""
    scraped = query_prometheus("query?query=up")
    rules = query_prometheus("rules?type=alert") if scraped and scraped["result"] else None
    if not rules:
        return False
    alerts = [rule for group in rules["groups"] for rule in group["rules"]]
    critical = {rule["name"]: rule["duration"] for rule in alerts if rule["labels"].get("severity") == "critical"}
    (run.folder / "alert-rules.json").write_text(json.dumps(critical) + "\n")
    return True


def observe_alerts(run: Run, folder: pathlib.Path) -> None:
    is_scraping = False
    for _ in run.pace(EXPENSIVE_PERIOD_SECONDS):
        write_targets(run, folder / "targets.json")
        is_scraping = is_scraping or save_rules_once_scraping(run)
        began = time.monotonic_ns()
        if is_scraping and (answer := query_prometheus("alerts")):
            firing = [alert["labels"] for alert in answer["alerts"] if alert["state"] == "firing"]
            names = sorted({labels["alertname"] for labels in firing if labels.get("severity") == "critical"})
            run.append("observations.jsonl", {"signal": "alerts", "began": began, "alerts": names})


def main() -> None:
    run = Run()
    observers = [observe_transit_health, observe_kmip_handshake, observe_metric]
    tasks: list[Callable[[], None]] = [functools.partial(task, run, node) for task in observers for node in run.nodes]
    with tempfile.TemporaryDirectory(prefix="prometheus-") as name, start_prometheus(run, pathlib.Path(name)) as server:
        try:
            run.run_until_stdin_closes([*tasks, lambda: observe_alerts(run, pathlib.Path(name))])
        finally:
            server.kill()


if __name__ == "__main__":
    main()
