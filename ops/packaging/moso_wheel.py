"""Makes the wheel: as pip's build backend from the source, and for `ops/package` from a program and a module that are built.

usage: moso_wheel.py TREE MODULE FOLDER PLATFORM LEVEL

maturin puts either a program or an extension module into a wheel, and only one that it has compiled itself. It would
also leave RocksDB to cargo, which takes half an hour longer than `ops/rocksdb`.
"""

import base64
import hashlib
import io
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import time
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path

if sys.version_info >= (3, 11):  # noqa: UP036 - pip runs this with the Python of the user
    import tomllib
else:
    import tomli as tomllib

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
CARGO = tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))["workspace"]["package"]
PACKAGE = ROOT / "client/python/moso"
# Cargo's 1.0.0-rc.1 is Python's 1.0.0rc1.
_release, _, _candidate = CARGO["version"].partition("-")
VERSION = _release + _candidate.replace(".", "")
NAME = f"{PROJECT['name']}-{VERSION}"
# A wheel cannot hold a link. pipx links to this file from another folder.
NODE = b'#!/bin/sh\nexec "$(dirname "$(readlink -f "$0")")/moso" node "$@"\n'
NEEDS = (
    f"Building moso needs Linux, Rust {CARGO['rust-version']} (https://rustup.rs), a C++ compiler, make and libclang; "
    "`ops/setup --build-only` installs the last three. A wheel of moso needs none of them, and "
    "`pip install -C client-only=true` needs only Rust and a C compiler."
)
# 1980, where the time of zip files begins.
ZIP_EPOCH = 315_532_800
# What builds add to an unpacked source distribution.
GENERATED = ("target", "dist", "__pycache__", "rocksdb.toml", "PKG-INFO")

Files = Iterable[tuple[str, bytes]]


def metadata() -> bytes:
    fields = [
        ("Metadata-Version", "2.2"),
        ("Name", PROJECT["name"]),
        ("Version", VERSION),
        ("Summary", PROJECT["description"]),
        ("License", CARGO["license"]),
        *(("Classifier", classifier) for classifier in PROJECT["classifiers"]),
        ("Requires-Python", PROJECT["requires-python"]),
        *(("Requires-Dist", requirement) for requirement in PROJECT["dependencies"]),
        ("Description-Content-Type", "text/markdown"),
    ]
    head = "".join(f"{name}: {value}\n" for name, value in fields)
    return head.encode() + b"\n" + (ROOT / PROJECT["readme"]).read_bytes()


def package_files(module: Path) -> dict[str, Path]:
    files = (file for file in sorted(PACKAGE.rglob("*")) if file.suffix in (".py", ".pyi", ".typed"))
    sources = {file.relative_to(PACKAGE).as_posix(): file for file in files}
    return {**sources, "_native.abi3.so": module}


def copied(module: Path) -> Files:
    return ((f"moso/{name}", file.read_bytes()) for name, file in package_files(module).items())


def linked(module: Path) -> Files:
    """Links to the package's files. With `client/python` itself on the module path, `tests` and `src` would be modules too."""
    package = ROOT / "target/editable/moso"
    shutil.rmtree(package, ignore_errors=True)
    for name, file in package_files(module).items():
        (package / name).parent.mkdir(parents=True, exist_ok=True)
        (package / name).symlink_to(file)
    return [("moso.pth", os.fsencode(package.parent) + b"\n")]


def contents(tree: Path, package: Files, tag: str) -> Files:
    yield from package
    for program in ("moso", "moso-bench"):
        if (tree / "bin" / program).exists():
            yield f"{NAME}.data/scripts/{program}", (tree / "bin" / program).read_bytes()
    if (tree / "bin/moso-node").exists():
        yield f"{NAME}.data/scripts/moso-node", NODE
    for file in sorted((tree / "share").rglob("*")):
        if file.is_file():
            yield f"{NAME}.data/data/{file.relative_to(tree)}", file.read_bytes()
    yield f"{NAME}.dist-info/LICENSE", (ROOT / "LICENSE").read_bytes()
    yield f"{NAME}.dist-info/METADATA", metadata()
    yield f"{NAME}.dist-info/WHEEL", f"Wheel-Version: 1.0\nGenerator: moso\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()


def write_wheel(tree: Path, package: Files, folder: Path, platform: str, level: int) -> str:
    """Packs what `ops/packaging/tree` has collected and the Python package, and returns the name of the file."""
    tag = f"cp39-abi3-{platform}"
    name = f"{NAME}-{tag}.whl"
    when = time.gmtime(max(ZIP_EPOCH, int(os.environ.get("SOURCE_DATE_EPOCH") or time.time())))[:6]
    with zipfile.ZipFile(folder / name, "w") as wheel:

        def add(path: str, data: bytes) -> None:
            entry = zipfile.ZipInfo(path, when)
            is_program = ".data/scripts/" in path or data.startswith((b"#!", b"\x7fELF"))
            entry.external_attr = (0o100755 if is_program else 0o100644) << 16
            wheel.writestr(entry, data, zipfile.ZIP_DEFLATED, level)

        record = ""
        for path, data in contents(tree, package, tag):
            add(path, data)
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            record += f"{path},sha256={digest},{len(data)}\n"
        add(f"{NAME}.dist-info/RECORD", f"{record}{NAME}.dist-info/RECORD,,\n".encode())
    return name


def compile_all(is_client: bool) -> tuple[str, str]:
    """Returns the directory of the programs and the path of the module."""
    if not (is_client or sys.platform == "linux") or not shutil.which("cargo"):
        sys.exit(NEEDS)
    build = ["cargo", "build", "--release", "--locked", "-p", "moso", "-p", "moso-python"]
    build += ["--no-default-features"] if is_client else ["-p", "moso-bench"]
    build += ["--message-format", "json-render-diagnostics"]
    # The module finds Python's symbols in the interpreter that loads it.
    build += ["--config", """target.'cfg(target_os = "macos")'.rustflags = ["-Clink-arg=-Wl,-undefined,dynamic_lookup"]"""]
    try:
        if not is_client:
            subprocess.run([ROOT / "ops/rocksdb", "--optimised"], check=True)
        lines = subprocess.check_output(build, cwd=ROOT).splitlines()
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.cmd[0]} failed. {NEEDS}")
    files = {Path(file).name: file for line in lines for file in json.loads(line).get("filenames", [])}
    return str(Path(files["moso"]).parent), files.get("libmoso_python.dylib") or files["libmoso_python.so"]


def compile_wheel(directory: str, config_settings: "dict[str, str] | None", is_editable: bool) -> str:
    is_client = config_settings == {"client-only": "true"}
    if config_settings and not is_client:
        sys.exit(f"moso's build has no settings but client-only=true, and got {config_settings}. Cargo's variables apply.")
    with tempfile.TemporaryDirectory() as tree:
        (programs, built), module = compile_all(is_client), Path(tree, "module")
        if is_client:
            Path(tree, "bin").mkdir()
            shutil.copy(Path(programs, "moso"), Path(tree, "bin"))
        else:
            subprocess.run([ROOT / "ops/packaging/tree", programs, tree, "--strip-debug"], check=True)
        subprocess.run(["strip", "-S", "-o", module, built], check=True)
        package = linked(Path(built)) if is_editable else copied(module)
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        return write_wheel(Path(tree), package, Path(directory), platform, 1)


def build_wheel(wheel_directory, config_settings=None, metadata_directory=None) -> str:
    return compile_wheel(wheel_directory, config_settings, is_editable=False)


def build_editable(wheel_directory, config_settings=None, metadata_directory=None) -> str:
    return compile_wheel(wheel_directory, config_settings, is_editable=True)


def prepare_metadata_for_build_wheel(metadata_directory, config_settings=None) -> str:
    """Lets pip learn the version without compiling."""
    folder = Path(metadata_directory, f"{NAME}.dist-info")
    folder.mkdir()
    (folder / "METADATA").write_bytes(metadata())
    return folder.name


prepare_metadata_for_build_editable = prepare_metadata_for_build_wheel


def source_files() -> Iterator[str]:
    if (ROOT / ".git").exists() and shutil.which("git"):
        yield from subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, encoding="utf-8").split("\0")[:-1]
        return
    for parent, directories, files in os.walk(ROOT):
        names = sorted(name for name in directories + files if name not in GENERATED and name != ".git")
        paths = [Path(parent, name) for name in names if not os.path.exists(f"{parent}/{name}/pyvenv.cfg")]
        directories[:] = [path.name for path in paths if path.is_dir() and not path.is_symlink()]
        yield from (str(path.relative_to(ROOT)) for path in paths if path.name not in directories)


def build_sdist(sdist_directory, config_settings=None) -> str:
    files = list(source_files())
    with tarfile.open(Path(sdist_directory, f"{NAME}.tar.gz"), "w:gz") as archive:
        for file in files:
            archive.add(ROOT / file, f"{NAME}/{file}")
        info = tarfile.TarInfo(f"{NAME}/PKG-INFO")
        info.size = len(metadata())
        archive.addfile(info, io.BytesIO(metadata()))
    return f"{NAME}.tar.gz"


if __name__ == "__main__":
    write_wheel(Path(sys.argv[1]), copied(Path(sys.argv[2])), Path(sys.argv[3]), sys.argv[4], int(sys.argv[5]))
