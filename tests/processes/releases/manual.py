"""Picks the names that a release's manual shows. Only those are promised to programs."""

import re
from collections.abc import Iterable
from pathlib import Path

PAGES = ("README.md", "docs/start/*.md", "docs/build/*.md", "docs/operate/*.md", "docs/reference/*.md", "deploy/**/README.md")


def words_of(name: str) -> list[str]:
    """The words that a page needs in order to show this line of names.py."""
    kind, *parts = name.split()
    match kind:
        case "flag" | "variable":
            # A setting is all three: `data_dir`, `--data-dir` and DHT_DATA_DIR.
            return [*parts[:-1], parts[-1].removeprefix("--").removeprefix("DHT_").lower().replace("_", "-")]
        case "setting":
            return parts[1:]
        case "exit":
            return parts[:2]
        case "json":
            return re.findall(r"\w+", parts[-1])[-1:]
        case "route":
            return [parts[-1].removesuffix("/t").removeprefix("/")]
        case "python":
            path = re.findall(r"ringleader[\w.]*", name)[0].split(".")
            return [part for part in path if not part.startswith("__")] + re.findall(r" takes (\w+)", name)
        case "field":
            return parts[0].split(".")
        case _:
            return parts


def is_inherited(name: str, names: set[str]) -> bool:
    """Whether it is a flag or a variable that all commands have."""
    kind, *command, last = name.split()
    return kind in ("flag", "variable") and len(command) > 1 and f"{kind} dhtctl {last}" in names


def text_of(pages: Iterable[Path]) -> str:
    return "\n".join(page.read_text() for page in pages).lower().replace("-", "_")


def shown(names: Iterable[str], source: Path) -> list[str]:
    manual = text_of(page for pattern in PAGES for page in source.glob(pattern) if page.name != "changelog.md")
    grpc_page = text_of([source / "docs/build/grpc.md"])
    all_names = set(names)

    def is_shown(name: str) -> bool:
        text = grpc_page if name.startswith("field ") else manual
        words = [re.escape(word.lower().replace("-", "_")) for word in words_of(name)]
        return all(re.search(rf"(?<![a-z]){word}(?![a-z])", text) for word in words)

    return sorted(name for name in all_names if is_shown(name) and not is_inherited(name, all_names))
