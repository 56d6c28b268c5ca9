"""Reads the commands of the manual's pages."""

import re
import textwrap

from claviger_tests.programs import TOP


def read_blocks(page: str, language: str = "sh") -> list[tuple[str, str, str]]:
    """Each block of that language, in order: its heading, the words after the language (such as `custodian ada`), and its lines."""
    blocks, heading = [], ""
    for found in re.finditer(r"^#+ ([^\n]*)|^ *```(\w*) ?([^\n]*)\n(.*?)^ *```", (TOP / page).read_text(), re.M | re.S):
        heading = found[1] or heading
        if found[2] == language:
            blocks.append((heading, found[3], textwrap.dedent(found[4])))
    return blocks


def read_section(page: str, heading: str, language: str = "sh") -> str:
    """All blocks under a heading, which is given without its number."""
    lines = "".join(lines for found, _, lines in read_blocks(page, language) if found.lstrip("0123456789. ") == heading)
    assert lines, f"{page} has no {language} block under {heading}"
    return lines


def read_unit_examples(unit: str) -> list[str]:
    """The indented blocks in the comment at the top of a systemd unit."""
    return [re.sub(r"^#   ", "", block, flags=re.M) for block in re.findall(r"(?:^#   .*\n)+", (TOP / "deploy" / unit).read_text(), re.M)]
