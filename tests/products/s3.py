"""The aws command as a client of an S3 gateway on loopback."""

import random
import shlex
import sys

from claviger_tests import run
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

ACCESS_KEY = SECRET_KEY = "made-up"


class S3Client:
    def __init__(self, manual: ManualNode, port: int):
        self.folder, self.url = manual.folder, f"http://127.0.0.1:{port}"

    def run(self, line: str, attempts: int = 1) -> str:
        """Runs a line as the pages have it."""
        program, *words = shlex.split(line.replace("https://s3.example.org", self.url))
        assert program == "aws"
        env = dict(
            HOME=str(self.folder), PYTHONPATH=str(PRODUCTS / "python"), AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY,
            AWS_DEFAULT_REGION="us-east-1", AWS_EC2_METADATA_DISABLED="true", AWS_ENDPOINT_URL=self.url, AWS_MAX_ATTEMPTS=str(attempts),
        )
        return run(sys.executable, "-S", "-m", "awscli", *words, env=env, cwd=self.folder)

    def upload_photo(self, line: str, size_bytes: int = 100_000) -> None:
        """Above 8 MiB, the command uploads in parts."""
        (self.folder / "cat.jpg").write_bytes(random.randbytes(size_bytes))
        self.run(line)

    def check_photo(self, attempts: int = 1) -> None:
        assert '"aws:kms"' in self.run("aws s3api get-object --bucket photos --key cat.jpg copy.jpg", attempts)
        is_equal = (self.folder / "copy.jpg").read_bytes() == (self.folder / "cat.jpg").read_bytes()
        assert is_equal
