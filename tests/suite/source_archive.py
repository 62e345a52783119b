"""Downloads the source archive of a Python package from the index that pip is configured to use.

usage: source_archive.py PROJECT VERSION SHA256 FILE

`pip download` would run the package's build to read its metadata. This script uses only the parts of pip that find and
fetch a file. They are not a public API, so the caller pins the version of pip.
"""

import hashlib
import sys
from importlib import import_module
from pathlib import Path


def main(project: str, version: str, sha256: str, file: str) -> None:
    command = import_module("pip._internal.commands").create_command("download")
    options, _ = command.parse_args(["--no-binary", project])
    with command._build_session(options) as session:
        candidates = command._build_package_finder(options, session).find_all_candidates(project)
        links = [candidate.link for candidate in candidates if str(candidate.version) == version]
        if not links:
            sys.exit(f"give pip an index that has the source archive of {project} {version}")
        reply = session.get(links[0].url_without_fragment, headers={"Accept-Encoding": "identity"})
        reply.raise_for_status()
    found = hashlib.sha256(reply.content).hexdigest()
    if found != sha256:
        sys.exit(f"check pip's index: the SHA-256 of {links[0].filename} is {found}, not {sha256}")
    Path(file).write_bytes(reply.content)


if __name__ == "__main__":
    main(*sys.argv[1:])
