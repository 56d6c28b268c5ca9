"""Reads the code blocks of the manual. A page is a path from the top of the repository, and a heading is given without its number."""

import re
import textwrap
from typing import NamedTuple

from claviger_tests.programs import TOP

HEADING_OR_BLOCK = re.compile(r"^#+ (?P<heading>[^\n]*)|^ *```(?P<language>\w*) ?(?P<tag>[^\n]*)\n(?P<text>.*?)^ *```", re.M | re.S)


class Block(NamedTuple):
    # The words after the language, such as `custodian ada`.
    tag: str
    text: str


def parse_blocks(markdown: str, heading: str | None = None, language: str = "sh") -> list[Block]:
    """The blocks between the heading and the next one of any level. Without a heading, all blocks of that language."""
    blocks = []
    current = ""
    for found in HEADING_OR_BLOCK.finditer(markdown):
        if found["heading"]:
            current = re.sub(r"^\d+\. ", "", found["heading"])
        elif found["language"] == language and heading in (None, current):
            blocks.append(Block(found["tag"], textwrap.dedent(found["text"])))
    return blocks


def read_tagged_blocks(page: str, heading: str | None = None, language: str = "sh") -> list[Block]:
    """Fails if there is none, so that a renamed heading cannot leave a test without work."""
    blocks = parse_blocks((TOP / page).read_text(), heading, language)
    assert blocks, f"{page} has no {language} block under {heading or 'any heading'}"
    return blocks


def read_blocks(page: str, heading: str | None = None, language: str = "sh") -> list[str]:
    return [block.text for block in read_tagged_blocks(page, heading, language)]


def read_block(page: str, heading: str | None = None, language: str = "sh") -> str:
    """Fails unless there is exactly one."""
    (block,) = read_blocks(page, heading, language)
    return block


def read_section(page: str, heading: str, language: str = "sh") -> str:
    """All blocks under the heading, as one text."""
    return "".join(read_blocks(page, heading, language))
