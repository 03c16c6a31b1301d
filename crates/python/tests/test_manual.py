"""The examples of the README and the manual run, and have the right types."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(os.environ["CHECKOUT"])


def python(*arguments, variables=None):
    ended = subprocess.run([sys.executable, *arguments], env=os.environ | (variables or {}), text=True, capture_output=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@pytest.mark.parametrize("page", ["README.md", *(f"docs/build/{name}.md" for name in ("python", "keys", "transactions", "locks", "watches"))])
def test_the_examples_of(page, cluster, tmp_path):
    examples = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert examples
    program = tmp_path / "examples.py"
    program.write_text("\n".join(examples))
    python(program, variables=cluster.variables)
    python("-m", "mypy", "--strict", program)


def test_the_package_is_typed_and_the_stubs_are_true():
    python("-m", "mypy", "--strict", "--package", "ringleader")
    python("-m", "mypy.stubtest", "ringleader._native")
