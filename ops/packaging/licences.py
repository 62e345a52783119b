"""Prints the licences of the libraries that are compiled into `moso`, most of which require that."""

import json
import re
import subprocess
import sys
from pathlib import Path

NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice)", re.IGNORECASE)


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], encoding="utf-8")


def notices(crate: Path) -> list[str]:
    """Also those of C libraries in a crate, such as `jemalloc/COPYING`."""
    files = sorted(file for pattern in ("*", "*/*", "*/lib/*") for file in crate.glob(pattern))
    found = [file for file in files if NOTICE.match(file.name) and file.suffix != ".rs" and file.is_file()]
    return [file.read_text("utf-8", "replace").strip() for file in found]


def main() -> None:
    shipped = ["-p", "moso", "-p", "moso-bench", "-p", "moso-python"]
    tree = cargo("tree", *shipped, "--edges", "normal,no-proc-macro", "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines() if line}
    packages = json.loads(cargo("metadata", "--format-version", "1"))["packages"]
    lines = ["moso contains these libraries. The texts of their licences follow.", ""]
    users: dict[str, list[str]] = {}
    for package in packages:
        if package["source"] and (package["name"], "v" + package["version"]) in linked:
            lines.append(f"{package['name']} {package['version']}: {package['license'] or 'see below'}")
            for text in notices(Path(package["manifest_path"]).parent):
                users.setdefault(text, []).append(package["name"])
    for text, names in users.items():
        lines += ["", "=" * 80, ", ".join(dict.fromkeys(names)), "=" * 80, text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main()
