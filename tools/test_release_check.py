"""Runs `release-check` in a small repository with two steps."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="release-check needs root")

STEPS = """
from collections import namedtuple

Files = tuple
Step = namedtuple("Step", "arguments tests")
RECORD, FROM_RELEASE, PROGRAMS = "record.md", "FROM=release", (".",)
STEPS = {name: Step(name, ((f"{name}.sh",),)) for name in ("first", "second")}
"""


class Repository:
    def __init__(self, top):
        self.top = top
        (top / "tools").mkdir()
        shutil.copy(Path(__file__).with_name("release-check"), top / "tools")
        self.git("init")
        self.commit({
            "tools/release_steps.py": STEPS,
            ".gitignore": "target",
            "Makefile": "first second:\n\techo $@ >> target/runs\n\tsh $@.sh\n",
            "first.sh": "echo '== 3 passed in 0.1s =='",
            "second.sh": "true",
        })

    def git(self, *words):
        subprocess.run(["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words], cwd=self.top, check=True)

    def commit(self, files):
        for name, text in files.items():
            (self.top / name).write_text(text)
        self.git("add", "--all")
        self.git("commit", "--message", "change")

    def check(self):
        environment = dict(PATH=os.environ["PATH"])
        return subprocess.run([self.top / "tools/release-check"], env=environment, capture_output=True, text=True)

    def read(self, name):
        return (self.top / name).read_text()


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_another_machine_repeats_only_the_step_whose_code_has_changed(repository):
    assert repository.check().returncode == 0
    assert "| first | passed | 3 passed |" in repository.read("record.md")

    shutil.rmtree(repository.top / "target")
    repository.commit({"second.sh": "true # changed", "page.md": "No step tests this."})

    assert repository.check().returncode == 0
    assert repository.read("target/runs") == "second\n"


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
    command = ["sh", "-c", "trap '' INT; exec tools/release-check"]
    with subprocess.Popen(command, cwd=repository.top, env=dict(PATH=os.environ["PATH"]), stderr=subprocess.PIPE, text=True) as job:
        started.read_text()
        job.terminate()

        assert "release-check: stopped" in job.communicate(timeout=30)[1]
