"""Runs `release-check` in a small repository with three steps, and checks which of the real steps a change outdates."""

import os
import runpy
import shutil
import subprocess
from pathlib import Path

import pytest
import release_steps

RUNNER = Path(__file__).with_name("release-check")
RUNNER_FUNCTIONS = runpy.run_path(str(RUNNER))

STEPS = """
from collections import namedtuple

Files = tuple
Step = namedtuple("Step", "short long tests")
RECORD, FROM_RELEASE, PROGRAMS = "record.md", "FROM=release", (".",)
STEPS = {
    "first": Step("first", "first", (("first.sh",),)),
    "second": Step("second", "second TIMES=-twice", (("second.sh",),)),
    "third": Step(None, "third", (("third.sh",),)),
}
"""


class Repository:
    def __init__(self, top):
        self.top = top
        (top / "tools/release").mkdir(parents=True)
        shutil.copy(RUNNER, top / "tools/release")
        self.git("init")
        self.commit({
            "tools/release/release_steps.py": STEPS,
            ".gitignore": "target",
            "Makefile": "first second third:\n\techo $@$(TIMES) >> target/runs\n\tsh $@.sh\n",
            "first.sh": "echo '== 3 passed in 0.1s =='",
            "second.sh": "true",
            "third.sh": "true",
        })

    def git(self, *words):
        subprocess.run(["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words], cwd=self.top, check=True)

    def commit(self, files):
        for name, text in files.items():
            (self.top / name).write_text(text)
        self.git("add", "--all")
        self.git("commit", "--message", "change")

    def check(self, *options):
        environment = dict(PATH=os.environ["PATH"])
        return subprocess.run([self.top / "tools/release/release-check", *options], env=environment, capture_output=True, text=True)

    def read(self, name):
        return (self.top / name).read_text()


@pytest.fixture
def repository(tmp_path):
    if os.geteuid() != 0:
        pytest.skip("release-check needs root")
    return Repository(tmp_path)


def test_another_machine_repeats_only_the_step_whose_code_has_changed(repository):
    assert repository.check().returncode == 0
    assert "| first | passed | 3 passed |" in repository.read("record.md")

    shutil.rmtree(repository.top / "target")
    repository.commit({"second.sh": "true # changed", "page.md": "No step tests this."})

    assert repository.check().returncode == 0
    assert repository.read("target/runs") == "second\n"


def test_the_long_check_repeats_only_the_steps_that_it_makes_longer(repository):
    assert repository.check().returncode == 0
    assert repository.check("--long").returncode == 0

    assert repository.read("target/runs") == "first\nsecond\nsecond-twice\nthird\n"


def test_the_long_check_counts_for_the_short_one(repository):
    assert repository.check("--long").returncode == 0
    assert "2 of 2 steps have passed" in repository.check().stdout

    assert repository.read("target/runs") == "first\nsecond-twice\nthird\n"


def test_a_failed_step_is_recorded_and_runs_again(repository):
    repository.commit({"first.sh": "false"})

    assert "these steps have failed: first;" in repository.check().stderr
    assert "| first | **failed** |" in repository.read("record.md")
    assert repository.check().returncode == 1
    assert repository.read("target/runs") == "first\nsecond\nfirst\n"


@pytest.mark.parametrize("change", ["echo >> first.sh", "echo >> first.sh; git -c user.name=test -c user.email=test@example.org commit -am change"])
def test_a_change_during_a_step_leaves_no_result(repository, change):
    repository.commit({"first.sh": change + "\n"})

    assert repository.check().returncode == 1
    assert not (repository.top / "record.md").exists()


def test_stopping_a_background_job_stops_its_step(repository):
    started = repository.top / "target/started"
    started.parent.mkdir()
    os.mkfifo(started)
    repository.commit({"first.sh": "echo > target/started; exec sleep 60"})

    # A script starts its background jobs like this.
    command = ["sh", "-c", "trap '' INT; exec tools/release/release-check"]
    with subprocess.Popen(command, cwd=repository.top, env=dict(PATH=os.environ["PATH"]), stderr=subprocess.PIPE, text=True) as job:
        started.read_text()
        job.terminate()

        assert "release-check: stopped" in job.communicate(timeout=30)[1]


def list_files(patterns):
    return {line.split("\t")[1] for line in RUNNER_FUNCTIONS["list_files"](patterns)}


@pytest.fixture(scope="module")
def files_by_step():
    files = {group: list_files(group) for step in release_steps.STEPS.values() for group in step.tests}
    return {name: set().union(*(files[group] for group in step.tests)) for name, step in release_steps.STEPS.items() if step.short}


def test_every_pattern_names_a_file():
    """After a move, a stale pattern would keep a result valid for ever."""
    patterns = {pattern.lstrip("!") for step in release_steps.STEPS.values() for group in step.tests for pattern in group}

    assert [pattern for pattern in patterns if not list_files((pattern,))] == []


@pytest.mark.parametrize(
    ("file", "outdated"),
    [
        ("node/aws/src/lib.rs", {"upgrade", "products", "soak", "fuzz", "bench", "package"}),
        (
            "client/cli/src/commands/doctor.rs",
            {"upgrade", "products", "deploy", "hosts", "kubernetes", "years", "windows", "install", "bench-audit", "package"},
        ),
        ("client/go/go.mod", {"libraries", "bench"}),
        ("docs/protocols/ceph.md", {"products", "book"}),
        ("docs/speed.md", {"book"}),
        ("node/server/src/api/tests/audit.rs", set()),
    ],
)
def test_a_change_outdates_only_the_steps_that_it_can_affect(files_by_step, file, outdated):
    assert {name for name, files in files_by_step.items() if file in files} == outdated | {"ci", "package-x86_64", "package-aarch64"}
