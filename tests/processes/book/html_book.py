"""Builds the book with mdBook, and checks that it has every page and no broken link."""

import re
import subprocess

from reader import ROOT


def check():
    subprocess.run(["mdbook", "build"], cwd=ROOT, check=True)
    book = ROOT / "target/book"
    pages = [page.relative_to(ROOT / "docs") for page in ROOT.glob("docs/*/*.md")]
    problems = [f"docs/SUMMARY.md lacks {page}" for page in pages if not (book / page.with_suffix(".html")).exists()]
    for page in book.rglob("*.html"):
        for name, heading in re.findall(r'<(?:a href|img src)="([^":#]*)(?:#([^"]*))?"', page.read_text()):
            target = page.parent / name if name else page
            if not target.exists() or (heading and f'id="{heading}"' not in target.read_text()):
                problems.append(f"{page.relative_to(book)} links to {name}#{heading}, which doesn't exist")
    assert not problems, "\n".join(problems)
