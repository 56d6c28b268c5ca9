"""Builds the repository's Markdown pages into TARGET/book with mdBook, and fails on a broken link.

    build.py TARGET

The table of contents follows the headings and links of docs/README.md.
"""

import os
import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
TOP = HERE.parent.parent
FRONT_PAGE = Path("README.md")
INDEX = Path("docs/README.md")
IMAGE_SUFFIXES = {".png", ".svg"}

# Code is matched too, so that text inside it is never taken for a link.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`\n]*`|\]\((?P<url>[^)\s]+)\)", re.DOTALL)


def list_files() -> list[Path]:
    """The repository's files, including new ones that git does not ignore."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=TOP, text=True).split("\0")
    return sorted(Path(name) for name in names if (TOP / name).is_file())


def read(file: Path) -> str:
    return (TOP / file).read_text(encoding="utf-8")


def resolve_link(page: Path, url: str) -> Path | None:
    """The path that a link on the page names, or None for a link to another site."""
    parts = urlsplit(url)
    if parts.scheme or parts.netloc:
        return None
    if not parts.path:
        return page
    return Path(os.path.normpath(page.parent / unquote(parts.path)))


# --- The table of contents ---


def read_index(pages: list[Path]) -> dict[str, list[Path]]:
    """Each heading of the index, with the pages that are first linked under it."""
    parts: dict[str, list[Path]] = {}
    unlisted = set(pages) - {FRONT_PAGE, INDEX}

    for section in read(INDEX).split("\n## ")[1:]:
        heading, _, body = section.partition("\n")
        parts[heading] = []
        for match in CODE_OR_LINK.finditer(body):
            page = resolve_link(INDEX, match["url"]) if match["url"] else None
            if page in unlisted:
                unlisted.remove(page)
                parts[heading].append(page)

    return parts


def find_overview(page: Path, pages: list[Path]) -> Path | None:
    """The page that introduces this page's folder, such as client/README.md or docs/protocols.md."""
    for folder in page.parents[:-1]:
        for overview in (folder / "README.md", folder.with_suffix(".md")):
            if overview in pages and overview not in (page, INDEX):
                return overview
    return None


def format_chapter(page: Path) -> str:
    heading = re.search(r"^# (.+)", read(page), re.MULTILINE)
    if not heading:
        sys.exit(f"book: {page} has no title; start it with a line such as '# Title'")
    return f"[{heading[1]}]({page})"


def format_summary(pages: list[Path]) -> str:
    """mdBook's SUMMARY.md. A page goes under its overview, unless the index has the two under different headings."""
    parts = read_index(pages)
    listed = [page for part in parts.values() for page in part]
    unlisted = [page for page in pages if page not in (FRONT_PAGE, INDEX, *listed)]
    parts["Other pages"] = [page for page in unlisted if not find_overview(page, pages)]

    lines = [format_chapter(FRONT_PAGE), format_chapter(INDEX)]

    def add_chapter(page: Path, candidates: list[Path], depth: int) -> None:
        lines.append(f"{'  ' * depth}- {format_chapter(page)}")
        for child in candidates:
            if find_overview(child, pages) == page:
                add_chapter(child, candidates, depth + 1)

    for heading, part in parts.items():
        if part:
            lines.append(f"\n# {heading}\n")
        for page in part:
            if find_overview(page, pages) not in part:
                add_chapter(page, part + unlisted, 0)

    return "\n".join(lines) + "\n"


# --- The copy that mdBook reads ---


def write(file: Path, content: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)


def copy_link_target(page: Path, url: str, files: list[Path], source: Path) -> str:
    """Puts a linked image, file or folder listing into the book, and returns the link to it."""
    target = resolve_link(page, url)
    if target is None or target.suffix == ".md":
        return url

    if target in files and target.suffix in IMAGE_SUFFIXES:
        write(source / target, (TOP / target).read_bytes())
        return url

    if target in files:
        text = read(target)
    else:
        text = "".join(f"{file}\n" for file in files if target in file.parents)
        if not text:
            # check_links reports it, together with all other broken links.
            return url

    # Browsers download most kinds of source files, but show a .txt file. The byte order mark tells them its encoding.
    copy = Path(f"{target}.txt")
    write(source / copy, text.encode("utf-8-sig"))
    return os.path.relpath(copy, page.parent)


def copy_page(page: Path, files: list[Path], source: Path) -> None:
    def replace(match: re.Match[str]) -> str:
        if not match["url"]:
            return match[0]
        return f"]({copy_link_target(page, match['url'], files, source)})"

    write(source / page, CODE_OR_LINK.sub(replace, read(page)).encode())


# --- The check of the result ---


class HtmlPage(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                self.links.append(value)


def check_links(book: Path, pages: list[Path]) -> list[str]:
    """Describes each link in the built pages whose file or anchor is not in the book."""
    built = {page.with_suffix(".html") for page in pages}
    parsed = {page: HtmlPage(book / page) for page in built}
    files = {file.relative_to(book) for file in book.rglob("*") if file.is_file()}

    problems = []
    for page, html in sorted(parsed.items()):
        for url in html.links:
            target = resolve_link(page, url)
            anchor = unquote(urlsplit(url).fragment)
            if target is not None and target not in files:
                problems.append(f"{page.with_suffix('.md')} links to {url}, which does not exist")
            elif anchor and target in parsed and anchor not in parsed[target].anchors:
                problems.append(f"{page.with_suffix('.md')} links to {url}, but that page has no such heading")

    return problems


def main(target: Path) -> None:
    mdbook = shutil.which("mdbook", path=f"{target}/tools/mdbook/bin:{os.environ['PATH']}")
    if not mdbook:
        sys.exit("book: mdbook is missing; install mdBook 0.5 or micromamba, and run `make book` again")

    root = target / "book-source"
    source = root / "src"
    book = target / "book"
    shutil.rmtree(root, ignore_errors=True)

    files = list_files()
    pages = [file for file in files if file.suffix == ".md"]
    for page in pages:
        copy_page(page, files, source)
    write(source / "SUMMARY.md", format_summary(pages).encode())

    shutil.copytree(target / "tools/mermaid", source / "mermaid")
    for name in ("book.toml", "book.css", "diagrams.js"):
        shutil.copy(HERE / name, root)
    subprocess.run([mdbook, "build", "--dest-dir", book, root], check=True)

    problems = check_links(book, pages)
    if problems:
        sys.exit("\n".join(f"book: {problem}" for problem in problems))
    print(f"book: {len(pages)} pages; open {book}/index.html")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve())
