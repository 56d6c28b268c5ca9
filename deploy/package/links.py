#!/usr/bin/env python3
"""Prints the files and directories that README.md in the current directory links to, directly or through other pages.

Exits 1 if a link leads to a missing file or a missing heading.
"""

import collections
import functools
import os
import re
import sys


@functools.cache
def read_prose(page: str) -> str:
    with open(page, encoding="utf-8") as file:
        return re.sub(r"^ *```.*?^ *```", "", file.read(), flags=re.M | re.S)


def find_anchors(page: str) -> set[str]:
    """The anchors that git hosts give to headings. A repeated heading gets -1, -2 and so on."""
    headings = (re.sub(r"\]\([^)]*\)", "", heading) for heading in re.findall(r"^#+ (.*)", read_prose(page), re.M))
    counts = collections.Counter(re.sub(r"[^\w -]", "", heading.strip().lower()).replace(" ", "-") for heading in headings)
    return {f"{anchor}-{number}" if number else anchor for anchor, count in counts.items() for number in range(count)}


def find_links(page: str) -> list[tuple[str, str]]:
    """The path and the anchor of each link that stays in the repository."""
    links = re.findall(r"\]\((?![a-z]+:)([^)#\s]*)#?([^)\s]*)", re.sub(r"`[^`\n]*`", "", read_prose(page)))
    return [(os.path.normpath(os.path.join(os.path.dirname(page), path)) if path else page, anchor) for path, anchor in links]


def main() -> None:
    found, waiting, errors = {"README.md"}, ["README.md"], []
    while waiting:
        page = waiting.pop()
        for path, anchor in find_links(page):
            if not os.path.exists(path):
                errors.append(f"{page} links to {path}, which is missing")
            elif path.endswith(".md"):
                if anchor and anchor not in find_anchors(path):
                    errors.append(f"{page} links to {path}#{anchor}, but that page has no such heading")
                if path not in found:
                    waiting.append(path)
            found.add(path)
    if errors:
        sys.exit("\n".join(errors))
    print(*sorted(found), sep="\n")


if __name__ == "__main__":
    main()
