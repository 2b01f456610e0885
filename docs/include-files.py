"""An mdbook preprocessor that adds the repository's files that the manual links to.

They are outside the book's directory, so mdbook would not copy them.
"""

import json
import pathlib
import posixpath
import re
import sys
from collections.abc import Iterator
from typing import Any

LINK = re.compile(r"(?<=\]\()(?![a-z]+:)[^)#\s]+")
Item = dict[str, Any]


def chapters(items: list[Item]) -> Iterator[Item]:
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def page_of(file: str) -> str:
    """Returns the path in the book for a path in the repository."""
    if file == "CHANGELOG.md":
        return "changelog.md"
    if file.startswith("docs/"):
        return file.removeprefix("docs/")
    return f"repository/{file.removesuffix('.md')}.md"


def convert(root: pathlib.Path, file: str, linked: list[str]) -> str:
    """Returns a file as a page, and adds the other files that it links to to `linked`."""

    def relink(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(file), link[0]))
        if page_of(target).startswith("repository/") and target not in linked:
            linked.append(target)
        return posixpath.relpath(page_of(target), posixpath.dirname(page_of(file)) or ".")

    text = (root / file).read_text(encoding="utf-8")
    if file.endswith(".md"):
        return LINK.sub(relink, text)
    return f"# {file}\n\n````{file.rpartition('.')[2]}\n{text}````\n"


def new_chapter(name: str, path: str | None, content: str, children: list[Item]) -> Item:
    fields = {"name": name, "path": path, "content": content, "sub_items": children}
    return {"Chapter": {**fields, "parent_names": []}}


def main() -> None:
    context, book = json.load(sys.stdin.buffer)
    root = pathlib.Path(context["root"])
    # Before mdbook 0.5, the items were called sections.
    items = book.get("items") or book["sections"]
    linked: list[str] = []
    for chapter in chapters(items):
        if path := chapter["path"]:
            file = "CHANGELOG.md" if path == "changelog.md" else f"docs/{path}"
            chapter["content"] = convert(root, file, linked)
    # The list grows during this loop if an added file has links of its own.
    added = [new_chapter(file, page_of(file), convert(root, file, linked), []) for file in linked]
    items.append(new_chapter("Repository files", None, "", added))
    json.dump(book, sys.stdout)


# mdbook first runs `supports RENDERER`, and reads only the exit code.
if len(sys.argv) == 1:
    main()
