"""Copies the manual's pages, and the files that they link to, into a directory for mdBook.

The navigation comes from the lists in the index pages, so that readers of the repository and of the site see the same.
"""

from __future__ import annotations

import html
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
FRONT = {"Introduction": "README.md", "Releases": "ops/docs/releases.md", "Changelog": "ops/docs/changelog.md"}
ROLES = {
    "For users": ["client/README.md"],
    "For programmers": ["client/docs/rust.md", "client/python/README.md", "client/docs/grpc.md"],
    "For PanDA's users and sites": ["node/panda/README.md"],
    "For operators": ["ops/README.md", "bench/README.md"],
    "For contributors": ["tests/README.md", "node/README.md"],
}
# A link that begins an item of a list, or fills the first cell of a row.
ITEM = re.compile(r"^[-|] \[([^]]+)\]\(([^)#]+\.md)\)", re.MULTILINE)


def read(page: str) -> str:
    return (CHECKOUT / page).read_text(encoding="utf-8")


def resolve(page: str, link: str) -> str:
    return str(((CHECKOUT / page).parent / link).resolve().relative_to(CHECKOUT))


def chapters(index: str, placed: set[str]) -> Iterator[str]:
    """Lists an index and those of its pages that have no place yet. If it has several lists, their headings group them."""
    yield f"- [{read(index).splitlines()[0].lstrip('# ')}]({index})"
    groups = {}
    for part in read(index).split("\n## "):
        # Other tables mention pages too.
        if re.search(r"^\| (?!Page \|).*\n\|---", part, re.MULTILINE):
            continue
        pages = {resolve(index, link): title for title, link in ITEM.findall(part)}
        if items := [f"- [{title}]({page})" for page, title in pages.items() if page not in placed]:
            groups[part.splitlines()[0]] = items
        placed.update(pages)
    for heading, items in groups.items():
        lines = [f"- [{heading}]()", *(f"  {item}" for item in items)] if len(groups) > 1 else items
        yield from (f"  {line}" for line in lines)


def copy(path: str, book: Path) -> None:
    source, target = CHECKOUT / path, book / path
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_file():
        shutil.copyfile(source, target)
        return
    shutil.copytree(source, target, dirs_exist_ok=True)
    names = sorted(html.escape(file.name) for file in source.iterdir())
    (target / "index.html").write_text("".join(f'<p><a href="{name}">{name}</a></p>\n' for name in names))


def main(book: Path) -> None:
    indexes = [index for role in ROLES.values() for index in role]
    placed = {*FRONT.values(), *indexes}
    # A page that two indexes list belongs to the more specific one.
    lists = {index: list(chapters(index, placed)) for index in sorted(indexes, key=lambda index: -index.count("/"))}
    summary = ["# Summary\n", *(f"[{title}]({page})" for title, page in FRONT.items())]
    for role, own in ROLES.items():
        summary += [f"\n# {role}\n", *(line for index in own for line in lists[index])]
    linked = {resolve(page, link) for page in placed for link in re.findall(r"\]\(([^):#]+)[)#]", read(page))}
    if unlisted := sorted(path for path in linked - placed if path.endswith(".md")):
        sys.exit(f"add these pages to the list of an index: {', '.join(unlisted)}")
    for path in placed | linked:
        copy(path, book)
    (book / "SUMMARY.md").write_text("\n".join(summary) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
