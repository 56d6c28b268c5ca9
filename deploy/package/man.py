#!/usr/bin/env python3
"""Writes man pages from what the programs print for --help, and from the example configuration: man.py PROGRAMS OUT

A verb of `claviger` has a page of its own, such as claviger-key(1), with all of its subcommands.
"""

import gzip
import pathlib
import re
import subprocess
import sys

PROGRAMS = {"claviger": 1, "clavigerd": 8, "claviger-backup": 1, "claviger-kms-plugin": 8}
# All verbs of `claviger` share these options, so only claviger(1) shows them.
SHARED_OPTIONS = "Connection and output:"
EXAMPLE = pathlib.Path(__file__).resolve().parent.parent / "clavigerd.example.toml"


def escape(text: str) -> str:
    """Text that roff shows as it is, also where it begins with a dot."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq").replace("`", r"\(ga").replace("~", r"\(ti")
    return "\\&" + re.sub(r"[^\x00-\x7f]", lambda match: f"\\[u{ord(match[0]):04X}]", text)


def verbatim(lines: list[str]) -> list[str]:
    return [".PP", ".EX", *map(escape, lines), ".EE"]


def format_help(text: str, heading: str, is_verb: bool) -> list[str]:
    """A paragraph of clap's help is prose, or a title with indented lines. `heading` is the macro for a title."""
    roff: list[str] = []
    for paragraph in re.split(r"\n\n(?=\S)", text.strip()):
        title, *lines = paragraph.splitlines()
        if title.startswith("Usage: "):
            roff += [heading.format("Synopsis"), *verbatim([title.removeprefix("Usage: "), *(line.strip() for line in lines)])[1:]]
        elif not (title.endswith(":") and lines and lines[0].startswith(" ")):
            is_preformatted = any(line.startswith(" ") for line in lines)
            roff += verbatim([title, *lines]) if is_preformatted else [".PP", *map(escape, [title, *lines])]
        elif title.startswith("Example"):
            roff += [heading.format("Examples"), *verbatim([line.removeprefix("  ") for line in lines])[1:]]
        elif not (is_verb and title == SHARED_OPTIONS):
            roff += [heading.format(title.removesuffix(":")), *format_list(lines)]
    return roff


def format_list(lines: list[str]) -> list[str]:
    """A term is indented by less than eight blanks. Its text follows after two blanks, or on further lines."""
    roff = []
    for line in lines:
        term = re.fullmatch(r" {2}(?: {4}(?=-))?(\S.*?)(?: {2,}(.*))?", line)
        # A wrapped line of a list that was written by hand, such as that of exit codes, is indented like a term.
        if term and (term[2] or term[1].startswith(("-", "<", "["))):
            roff += [".TP", f"\\fB{escape(term[1])}\\fR", *([escape(term[2])] if term[2] else [])]
        else:
            roff += [".br"] * line.strip().startswith("- ") + [escape(line.strip()) if line.strip() else ".IP"]
    return roff


def read_help(command: list[str]) -> tuple[str, list[str]]:
    """The help, and the names of the subcommands."""
    text = subprocess.run([*command, "--help"], env={"COLUMNS": "1000"}, capture_output=True, text=True, check=True).stdout
    listed = "\n".join(re.findall(r"^Commands[ a-z]*:\n(.*?)\n\n", text, re.M | re.S))
    return text, [name for name in re.findall(r"^  (\S+)", listed, re.M) if name != "help"]


def format_subcommands(command: list[str], names: list[str]) -> list[str]:
    roff = []
    for name in names:
        text, below = read_help([*command, name])
        roff += [f'.SH "{escape(" ".join([pathlib.Path(command[0]).name, *command[1:], name]))}"', *format_help(text, '.SS "{}"', True)]
        roff += format_subcommands([*command, name], below)
    return roff


def write_page(out: pathlib.Path, name: str, section: int, summary: str, body: list[str], see_also: list[str]) -> None:
    head = [".nr HY 0", f'.TH "{name.upper()}" {section} "" Claviger', ".nh", ".ad l", ".SH NAME", f"{escape(name)[2:]} \\- {escape(summary)[2:]}"]
    end = [".SH SEE ALSO", escape(", ".join(see_also) + ", and the manual in /usr/share/doc/claviger/docs/")]
    (out / f"man{section}").mkdir(parents=True, exist_ok=True)
    (out / f"man{section}/{name}.{section}.gz").write_bytes(gzip.compress("\n".join(head + body + end + [""]).encode(), mtime=0))


def write_command(out: pathlib.Path, command: list[str], section: int, see_also: list[str]) -> None:
    text, names = read_help(command)
    summary, rest = text.split("\n\n", 1)
    name = "-".join([pathlib.Path(command[0]).name, *command[1:]])
    body = [line.upper() if line.startswith(".SH") else line for line in format_help(rest, '.SH "{}"', len(command) > 1)]
    if name == "claviger":
        for verb in names:
            write_command(out, [*command, verb], section, ["claviger(1) for the options that all verbs share"])
        see_also = [f"claviger-{verb}({section})" for verb in names] + see_also
    else:
        body += format_subcommands(command, names)
    write_page(out, name, section, " ".join(summary.split()), body, see_also)


def main(programs: pathlib.Path, out: pathlib.Path) -> None:
    pages = [f"{name}({section})" for name, section in PROGRAMS.items()] + ["clavigerd.toml(5)"]
    for name, section in PROGRAMS.items():
        write_command(out, [str(programs / name)], section, [page for page in pages if page != f"{name}({section})"])
    body = [".SH SETTINGS", *verbatim(EXAMPLE.read_text().splitlines())]
    write_page(out, "clavigerd.toml", 5, "the configuration of a node of Claviger", body, ["clavigerd(8)"])


if __name__ == "__main__":
    main(*map(pathlib.Path, sys.argv[1:]))
