#!/usr/bin/env python3
"""Prints the files and folders that README.md of the present folder links to, directly or through other pages. Fails if one is missing."""

import os
import re
import sys

found, waiting = set(), [("README.md", "")]
while waiting:
    path, page = waiting.pop()
    if path in found:
        continue
    if not os.path.exists(path):
        sys.exit(f"{page} links to {path}, which is missing")
    found.add(path)
    if path.endswith(".md"):
        with open(path, encoding="utf-8") as file:
            prose = re.sub(r"^```.*?^```|`[^`\n]*`", "", file.read(), flags=re.M | re.S)
        targets = re.findall(r"\]\((?![a-z]+:)([^)#\s]+)", prose)
        waiting += ((os.path.normpath(os.path.join(os.path.dirname(path), target)), path) for target in targets)
print(*sorted(found), sep="\n")
