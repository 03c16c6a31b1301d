#!/usr/bin/env python3
"""Lets mdBook read pages that link to the rest of the repository. `book.toml` names this program.

- The pages of deploy/ become chapters too.
- A link to anything else outside docs/, such as a source file, becomes plain text: the book doesn't contain it.
"""

import json
import posixpath
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# Pages outside docs/, and their titles.
DEPLOY = {
    "deploy/README.md": "Your own machines",
    "deploy/ansible/README.md": "Ansible",
    "deploy/container/README.md": "Containers",
    "deploy/kubernetes/README.md": "Kubernetes",
    "deploy/monitoring/README.md": "Prometheus and Grafana",
}
LINK = re.compile(r"\[([^\]\n]+)\]\(([^)\s]+)\)")


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def in_book(path):
    """Where a file of the repository is in the book."""
    if path in DEPLOY:
        return path
    return path.removeprefix("docs/") if path.startswith("docs/") else None


def rewrite(path, content):
    """Corrects the links of the page at `path` in the repository."""
    here = posixpath.dirname(in_book(path))

    def link(found):
        text, target = found.groups()
        name, _, heading = target.partition("#")
        if not name or "://" in name:
            return found[0]
        there = in_book(posixpath.normpath(posixpath.join(posixpath.dirname(path), name)))
        if there is None:
            return text
        return f"[{text}]({posixpath.relpath(there, here or '.')}{'#' + heading if heading else ''})"

    return LINK.sub(link, content)


def main():
    if sys.argv[1:2] == ["supports"]:
        return
    _, book = json.load(sys.stdin)
    items = book["items"]
    for chapter in chapters(items):
        chapter["content"] = rewrite(f"docs/{chapter['source_path']}", chapter["content"])
    # After the checklist for production.
    place = next(at for at, item in enumerate(items) if isinstance(item, dict) and item.get("PartTitle") == "Operate") + 2
    for path, title in reversed(DEPLOY.items()):
        content = rewrite(path, (ROOT / path).read_text())
        chapter = {
            "name": title,
            "content": content,
            "number": None,
            "sub_items": [],
            "path": path,
            "source_path": path,
            "parent_names": [],
        }
        items.insert(place, {"Chapter": chapter})
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
