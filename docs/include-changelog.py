"""An mdbook preprocessor that replaces changelog.md with CHANGELOG.md, which is outside the book."""

import json
import pathlib
import sys

# mdbook first runs `supports RENDERER`, and reads only the exit code.
if len(sys.argv) == 1:
    context, book = json.load(sys.stdin.buffer)
    changelog = pathlib.Path(context["root"], "CHANGELOG.md").read_text(encoding="utf-8")
    # Before mdbook 0.5, the items were called sections.
    for item in book.get("items") or book["sections"]:
        if "Chapter" in item and item["Chapter"]["path"] == "changelog.md":
            item["Chapter"]["content"] = changelog.replace("](docs/", "](")
    json.dump(book, sys.stdout)
