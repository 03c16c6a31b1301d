"""Lists the public names of the Python package in a checkout: python_names.py SOURCE. It needs no build."""

import importlib
import inspect
import sys
from collections.abc import Iterator
from unittest.mock import MagicMock

MODULES = ("ringleader", "ringleader.asyncio")
# What `with`, `for` and a call of the class use.
PROTOCOLS = {"__init__", "__enter__", "__exit__", "__iter__", "__next__", "__aenter__", "__aexit__", "__aiter__", "__anext__"}


def of_function(path: str, function) -> Iterator[str]:
    parameters = [it for it in inspect.signature(function).parameters.values() if it.kind != it.VAR_POSITIONAL][1:]
    # On one line, so that a further argument without a default is a break.
    needed = ", ".join(it.name for it in parameters if it.default is it.empty)
    yield f"{'async ' if inspect.iscoroutinefunction(function) else ''}{path}({needed})"
    for place, parameter in enumerate(parameters):
        yield f"{path} takes {parameter.name}" + ("" if parameter.kind == parameter.KEYWORD_ONLY else f" in place {place}")


def of_class(path: str, kind: type, public: list[type]) -> Iterator[str]:
    yield from (f"{path} is a {base.__name__}" for base in kind.__mro__[1:-1] if base in public or base.__module__ == "builtins")
    if issubclass(kind, tuple):
        # On one line, because programs unpack tuples.
        yield f"{path} has the fields {', '.join(kind._fields)}"
    for name, member in inspect.getmembers(kind):
        if name.startswith("_") and name not in PROTOCOLS:
            continue
        if inspect.isfunction(member):
            yield from of_function(f"{path}.{name}", member)
        elif isinstance(member, property):
            yield f"{path}.{name}"


def names() -> Iterator[str]:
    for module in map(importlib.import_module, MODULES):
        public = {f"{module.__name__}.{name}": getattr(module, name) for name in module.__all__}
        for path, item in public.items():
            yield path
            if inspect.isclass(item):
                yield from of_class(path, item, list(public.values()))


if __name__ == "__main__":
    sys.path.insert(0, f"{sys.argv[1]}/crates/python/python")
    sys.modules["ringleader._native"] = MagicMock()
    print("\n".join(f"python {name}" for name in names()))
