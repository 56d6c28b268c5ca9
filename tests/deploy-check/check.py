#!/usr/bin/env python3
"""Holds deploy/ to docs/metrics.md, and the outcomes in docs/errors.md to the source: what they name is there.

Wants promtool as its argument. Says all that is wrong, and ends with 1 if anything is.
"""

import json
import pathlib
import re
import subprocess
import sys
import tempfile

import yaml

TOP = pathlib.Path(__file__).resolve().parents[2]
# What Prometheus says of a scrape itself.
PROMETHEUS_OWN = {"up", "scrape_duration_seconds", "ALERTS"}
# The alerts that fire only while the cluster cannot answer.
OUTAGE_ALERTS = {"ClavigerClusterDown", "ClavigerMajorityUnreachable", "ClavigerClusterSealed", "ClavigerNoLeader"}
# What a query of the dashboard is filled in with.
VARIABLES = {"$__rate_interval": "5m", "$cluster": ".*", "$instance": ".*"}

mistakes = []


def wrong(place, what):
    mistakes.append(f"{place}: {what}")


def text(path):
    return (TOP / path).read_text()


def parsed():
    """Every JSON and YAML file of deploy/, by its path; of a YAML file with several documents, a list."""
    files = {}
    for path in sorted((TOP / "deploy").rglob("*")):
        read = {".json": json.loads, ".yml": documents}.get(path.suffix)
        if read is None:
            continue
        try:
            files[str(path.relative_to(TOP))] = read(path.read_text())
        except (ValueError, yaml.YAMLError) as e:
            wrong(path.relative_to(TOP), e)
    return files


def documents(text):
    found = list(yaml.safe_load_all(text))
    return found[0] if len(found) == 1 else found


def metrics_on_the_page():
    """What docs/metrics.md lists, and `make test` holds to what a node tells; of a histogram, its parts."""
    rows = re.findall(r"^\| `(\w+)` \| (\w+) \|", text("docs/metrics.md"), re.M)
    names = {name for name, _ in rows}
    return names | {f"{name}_{part}" for name, kind in rows if kind == "histogram" for part in ("bucket", "count", "sum")}


def outcomes_in_source():
    failures = text("node/core/src/error/invalid_request.rs") + text("node/core/src/error/unavailable.rs")
    audit = text("node/core/src/audit.rs")
    words = set(re.findall(r'= \d+ "(\w+)"', failures)) | set(re.findall(r'(?:OutcomeCode|OpenedBy)::\w+ => "(\w+)"', audit))
    # An intent is never an answer.
    return words - {"pending"}


def reasons_of_grpc() -> set[str]:
    """Includes the reasons that audit records do not have."""
    return set(re.findall(r'\(Code::\w+, "(\w+)"\)', text("node/server/src/api/status.rs")))


def reasons_of_the_command_line() -> set[str]:
    source = text("client/cli/src/failure.rs") + text("client/cli/src/main.rs")
    return set(re.findall(r'(?:=> |with_reason\()"(\w+)"', source))


def outcomes_on_the_page():
    """The words in backquotes in the first columns of the tables of docs/errors.md."""
    rows = re.findall(r"^\|([^|]*)\|", text("docs/errors.md"), re.M)
    return {word for row in rows for word in re.findall(r"`(\w+)`", row)}


def same(place, wanted, found):
    for name in sorted(wanted - found):
        wrong(place, f"{name} is in the source, and not here")
    for name in sorted(found - wanted):
        wrong(place, f"{name} is not in the source")


def names_in(query):
    """Names of metrics in a query: what stands before a brace or bracket, and what begins as ours do."""
    bare = re.sub(r'"[^"]*"', '""', query)
    return set(re.findall(r"[a-zA-Z_:][\w:]*(?=[{\[])", bare)) | set(re.findall(r"\b[\w:]*claviger_[\w:]+", bare))


def queries_of(dashboard):
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"]
    for annotation in dashboard["annotations"]["list"]:
        yield annotation["name"], annotation["expr"]


def check_queries(place, queries, known, outcomes):
    for where, query in queries:
        for name in sorted(names_in(query) - known):
            wrong(place, f"{where}: no such metric: {name}")
        for words in re.findall(r'outcome=~?"([^"]*)"', query):
            for word in sorted(set(words.split("|")) - outcomes):
                wrong(place, f"{where}: no such outcome: {word}")


def check_syntax(promtool, place, queries):
    """Has promtool read the queries, as rules."""
    rules = []
    for number, (_, query) in enumerate(queries):
        for variable, value in VARIABLES.items():
            query = query.replace(variable, value)
        rules.append({"record": f"query:{number}", "expr": query})
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump({"groups": [{"name": "queries", "rules": rules}]}, file)
        file.flush()
        read = subprocess.run([promtool, "check", "rules", file.name], capture_output=True, text=True, check=False)
    if read.returncode != 0:
        wrong(place, read.stderr.strip())


def check_compose(place, compose):
    folder = (TOP / place).parent
    for name, service in compose["services"].items():
        files = [service["env_file"]] + [v.split(":")[0] for v in service["volumes"] if v.startswith(".")]
        # The certificates are the operator's to make.
        for file in (f for f in files if not f.startswith("./tls/")):
            if not (folder / file).is_file():
                wrong(place, f"{name}: there is no file {file}")
        check_variables(place, service["environment"])
        check_probe(place, service["healthcheck"]["test"])
    check_certificates("deploy/docker/README.md", "deploy/three-hosts/clavigerd.toml")


def check_probe(place: str, command: list[str]) -> None:
    if "--ready" not in command:
        wrong(place, "without --ready, the probe follows the cluster and not its own node")


def check_variables(place, named):
    known = set(re.findall(r'env = "(\w+)"', text("client/cli/src/global_args.rs")))
    for variable in sorted(set(named) - known):
        wrong(place, f"`claviger` reads no {variable}")


def check_certificates(page, configuration):
    """Whether a page says how to make each file that a configuration names."""
    for path in tls_files(text(configuration)):
        stem = path.removeprefix("tls/").rsplit(".", 1)[0]
        if not re.search(rf"\b{re.escape(stem)}\b", text(page)):
            wrong(page, f"nothing makes {path}, which {configuration} names")


def tls_files(toml):
    return re.findall(r'^(?:ca|cert|key) = "([^"]+)"', toml, re.M)


def check_package_files() -> None:
    """Packs a copy of the source with stray secrets in it: first without git, then as a checkout."""
    pem = f"-----BEGIN PRIVATE KEY-----\n{'A' * 64}\n"
    strays = {"docker/pki/ca.key": pem, "docker/notes.md": pem, "docker/ada.share": "", "three-hosts/node.env": "", "unnamed": ""}
    linked = subprocess.check_output([TOP / "deploy/package/links.py"], cwd=TOP, text=True) + "client/examples\ndocs\ndeploy\nproto/proto\n"
    tracked = subprocess.run(["git", "ls-files", "--", *linked.split()], cwd=TOP, capture_output=True, text=True, check=False).stdout.split()
    if not tracked:
        return
    with tempfile.TemporaryDirectory() as copy:

        def run(*command: str) -> str:
            return subprocess.run(command, cwd=copy, input=linked, capture_output=True, text=True, check=True).stdout

        subprocess.run(["cp", "--parents", "--target-directory", copy, ".gitignore", *tracked], cwd=TOP, check=True)
        for name, content in strays.items():
            stray = pathlib.Path(copy, "deploy", name)
            stray.parent.mkdir(exist_ok=True)
            stray.write_text(content)
        same("deploy/package/files.py, without git", set(tracked), set(run("deploy/package/files.py").split("\0")[:-1]))
        run("git", "init")
        run("git", "add", "--", *tracked)
        pathlib.Path(copy, "deploy/untracked.md").touch()
        same("deploy/package/files.py", set(tracked), set(run("deploy/package/files.py").split("\0")[:-1]))
        for name in re.findall(r".*\.(?:key|share|env)$", run("git", "ls-files", "--others", "--exclude-standard"), re.M):
            wrong(".gitignore", f"git would add {name}")


def check_ignore_files() -> None:
    secrets = text(".gitignore").split("\n# ")[1].splitlines()[1:]
    for place, form in ("deploy/docker/Dockerfile.dockerignore", "**/{}"), ("deploy/helm/claviger/.helmignore", "{}"):
        ignored = {line.rstrip("/") for line in text(place).splitlines()}
        for pattern in (pattern for pattern in secrets if form.format(pattern.rstrip("/")) not in ignored):
            wrong(place, f"{pattern} is in .gitignore, and not here")


def check_chart_copies() -> None:
    """Helm reads no file outside a chart, so the chart has copies."""
    for original in "deploy/prometheus/claviger.rules.yml", "deploy/grafana/claviger.json":
        copy = f"deploy/helm/claviger/files/{pathlib.Path(original).name}"
        if text(copy) != text(original):
            wrong(copy, f"differs from {original}; edit only that file, and run: make generate")


def main(promtool):
    files = parsed()
    metrics, outcomes = metrics_on_the_page(), outcomes_in_source()
    same("docs/errors.md", outcomes | reasons_of_grpc() | reasons_of_the_command_line(), outcomes_on_the_page())

    rules = [rule for group in files["deploy/prometheus/claviger.rules.yml"]["groups"] for rule in group["rules"]]
    known = metrics | PROMETHEUS_OWN | {rule["record"] for rule in rules if "record" in rule}
    named = [(rule.get("alert") or rule["record"], rule["expr"]) for rule in rules]
    check_queries("deploy/prometheus/claviger.rules.yml", named, known, outcomes)
    tests = text("tests/deploy-check/claviger.rules.test.yml") + text("tests/deploy-check/claviger.availability.test.yml")
    for alert in (rule for rule in rules if "alert" in rule):
        if alert["alert"] not in tests:
            wrong("tests/deploy-check/claviger.rules.test.yml", f"{alert['alert']} is not seen firing")
        if (alert["labels"]["severity"] == "critical") != (alert["alert"] in OUTAGE_ALERTS):
            wrong("deploy/prometheus/claviger.rules.yml", f"{alert['alert']}: an alert is critical exactly if it means an outage")

    queries = list(queries_of(files["deploy/grafana/claviger.json"]))
    check_queries("deploy/grafana/claviger.json", queries, known, outcomes)
    check_syntax(promtool, "deploy/grafana/claviger.json", queries)
    check_compose("deploy/docker/compose.yml", files["deploy/docker/compose.yml"])
    refresher = files["deploy/kubernetes/issuer-refresh.yml"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]
    check_variables("deploy/kubernetes/issuer-refresh.yml", {variable["name"] for variable in refresher["env"]} - {"ISSUER"})

    check_package_files()
    check_ignore_files()
    check_chart_copies()

    for mistake in mistakes:
        print(mistake, file=sys.stderr)
    if not mistakes:
        print(f"deploy: {len(files)} files read, {len(metrics)} metrics, {len(rules)} rules, {len(queries)} queries: good")
    return 1 if mistakes else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
