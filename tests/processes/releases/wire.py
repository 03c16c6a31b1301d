"""Compares two versions of `proto/` as the wire sees them: by calls, numbers and types. Messages and fields may be renamed."""

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

# For each message, enum and service: what each of its numbers or calls is, as words. A field is ["repeated", "Item"], for example.
Schema = dict[str, dict[str, list[str]]]
RESERVED = ["reserved"]


def statements(source: Path) -> Iterator[tuple[str, str]]:
    """Each statement, with the name of the message, enum or service that has it."""
    for path in sorted((source / "proto").glob("*.proto")):
        owners: list[str] = []
        for text, end in re.findall(r"\s*([^;{}]*)([;{}])", re.sub(r"//.*", "", path.read_text())):
            if end == "{":
                kind, name = text.split()
                owners.append(owners[-1] if kind == "oneof" else name)
            elif end == "}":
                owners.pop()
            elif owners:
                yield owners[-1], " ".join(text.split())


def fields(source: Path) -> Iterator[str]:
    """The names that generated code has."""
    for owner, statement in statements(source):
        if found := re.search(r"rpc (\w+)|(\w+) = \d", statement):
            yield f"field {owner}.{found[1] or found[2]}"


def schema_of(source: Path) -> Schema:
    schema: Schema = defaultdict(dict)
    for owner, statement in statements(source):
        first, *rest = words = re.findall(r"\w+", statement)
        if first == "reserved":
            schema[owner] |= dict.fromkeys(rest, RESERVED)
        elif first == "rpc":
            schema[owner][rest[0]] = rest[1:]
        else:
            *kind, _name, number = words
            schema[owner][number] = kind
    return schema


def write(schema: Schema, path: Path) -> None:
    """One line for each owner: `Item 1=bytes 2=optional,uint64`."""
    lines = [[owner, *(f"{number}={','.join(words)}" for number, words in schema[owner].items())] for owner in sorted(schema)]
    path.write_text("".join(" ".join(line) + "\n" for line in lines))


def read(path: Path) -> Schema:
    schema: Schema = {}
    for owner, *entries in map(str.split, path.read_text().splitlines()):
        schema[owner] = {number: re.findall(r"\w+", words) for number, words in (entry.split("=") for entry in entries)}
    return schema


def differences(old: Schema, new: Schema) -> Iterator[str]:
    """A field may go, if its number is reserved. A renamed message is found through the fields and calls that carry it."""
    waiting = [(owner, owner) for owner in old if owner in new]
    seen = set(waiting)
    while waiting:
        old_owner, new_owner = waiting.pop()
        for number, before in old.get(old_owner, {}).items():
            now = new.get(new_owner, {}).get(number)
            if now == RESERVED:
                continue
            if now is None or without_names(before) != without_names(now):
                yield f"{old_owner} {number} was `{' '.join(before)}`, and is {'missing' if now is None else ' '.join(now)}"
                continue
            carried = {pair for pair in zip(before, now) if pair[0][0].isupper()} - seen
            seen |= carried
            waiting += carried
    lost = old.keys() - {old_owner for old_owner, _ in seen}
    yield from (f"the service {owner} is missing" for owner in lost if not all(map(str.isdigit, old[owner])))


def without_names(words: list[str]) -> list[str]:
    return ["message" if word[0].isupper() else word for word in words]
