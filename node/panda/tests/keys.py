"""Prints the keys that PanDA's source reads from, or adds to, a task's parameters and their items.

usage: keys.py SOURCES

SOURCES is the unpacked source archive of panda-server. Its code is parsed, but not run.
"""

import ast
import json
import re
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path

TASK = r"(self\.)?(new_?|tmp_?)?task_?param(s|eters)?_?(map|json)?"
ITEM = r"tmp_?item"


def accesses(tree: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    """Finds each mapping that is used with a key, and that key."""
    for node in ast.walk(tree):
        match node:
            case (
                ast.Subscript(value=mapping, slice=key)
                | ast.Compare(left=key, ops=[ast.In() | ast.NotIn()], comparators=[mapping])
                | ast.Call(func=ast.Attribute(value=mapping, attr="get" | "pop" | "setdefault"), args=[key, *_])
                | ast.Call(func=ast.Attribute(attr="setSplitRule"), args=[mapping, key, *_])
            ):
                yield mapping, key


def keys(root: Path, variable: str) -> list[str]:
    found = set()
    for path in root.rglob("*.py"):
        text = path.read_text()
        if "test" in str(path.relative_to(root)).lower() or not re.search(r"[tT]ask_?[pP]aram", text):
            continue
        for mapping, key in accesses(ast.parse(text)):
            if isinstance(key, ast.Constant) and isinstance(key.value, str) and re.fullmatch(variable, ast.unparse(mapping), re.IGNORECASE):
                found.add(key.value)
    return sorted(found)


if __name__ == "__main__":
    # PanDA's regular expressions are not raw strings.
    warnings.simplefilter("ignore")
    sources = Path(sys.argv[1])
    json.dump({"task": keys(sources, TASK), "item": keys(sources / "pandajedi/jedirefine", ITEM)}, sys.stdout)
