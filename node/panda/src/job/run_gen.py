#!/usr/bin/env python3
"""Runs a user's job: unpacks the sandbox, runs the command, and gives its outputs their names. Or builds their library, or
merges their outputs.

Each kind of job has three phases: prepare, run shell commands, and collect. For an image without Python, the pilot runs
the first and the last on the host (--preprocess, --postprocess), and the commands in the container."""

import ast
import base64
import contextlib
import fnmatch
import getopt
import glob
import gzip
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import tarfile
import time
import urllib.parse
import urllib.request
from xml.etree import ElementTree

EXIT_SANDBOX = 40
EXIT_INPUT = 41
EXIT_IMAGE = 42
EXIT_OUTPUT = 102
TRIES = 3
# Files of the pilot with what the command prints.
PRINTED = ("payload.stdout", "payload.stderr")
# Maximum length of the end of that output in an error message: pilots keep 256 characters of an error.
LAST_CHARACTERS = 180
# Where pilots put the secrets of a job's owner, and what marks those that are files.
SECRETS = "panda_secrets.json"
SECRET_FILE = "___file___:"
# What a job says about its result, and the file in which pilots send that on.
METADATA = "userJobMetadata.json"
REPORT = "jobReport.json"
# Text that is no longer valid if several files are put one after the other.
STRUCTURED = re.compile(r"\.(json|xml|html?|svg|ya?ml|toml|ipynb|pdf|e?ps|lhe|hepmc\d?|yoda|vcf|sam|tex)(\.gz)?(\.\d+)*$", re.IGNORECASE)
TABLE = re.compile(r"\.[ct]sv(\.gz)?(\.\d+)*$", re.IGNORECASE)
# Seconds for which a process may hold a file open for writing, after the command has ended, without the file growing.
WRITER_IDLE = 60
# The script that PanDA's clients tell the pilot to run in the container. Clients have it printed, so secrets are kept apart.
CONTAINER_SCRIPT = "__run_main_exec.sh"
SECRET_SCRIPT = "panda_secrets.sh"

SHORT = "i:o:r:j:l:p:a:m:n:f:u:"
LONG = ["build", "bexec=", "key=", "merge=", "mergeSingleFile", "sourceURL=", "libTgz=", "inMap=", "givenPFN", "directIn", "writeInputToTxt=", "allowNoOutput=",
        "execWithRealFileNames", "useAthenaPackages", "trf", "beamHalo=", "beamGas=", "preprocess", "postprocess", "requireImage",
        "dbrFile="]
# Options of PanDA's wrappers that make no difference to this one. `task/submit` refuses those that would.
IDLE = ["lfcHost=", "inputGUIDs=", "usePFCTurl", "oldPrefix=", "newPrefix=", "outMinBiasDS=", "cmtConfig=", "useCMake",
        "useMana", "useRootCore", "rootVer=", "wrkDir=", "execInContainer", "debug", "overwriteQueuedata=", "noCompile",
        "notSkipMissing", "generalInput", "useAthenaMT", "useArgJson", "noExpandDBR"]


def say(text):
    print(time.strftime("%Y-%m-%d %H:%M:%S ", time.gmtime()) + text, flush=True)


def end(code, text):
    """Pilots report the line with this word as the error."""
    say(f"CRITICAL: {text}")
    sys.exit(code)


def transfer(url, name, key=None):
    """Fetches a file, or uploads it if there is a key for that."""
    context = ssl.create_default_context()
    if os.environ.get("X509_CERT_DIR"):
        context.load_verify_locations(capath=os.environ["X509_CERT_DIR"])
    for number in range(1, TRIES + 1):
        try:
            with open(name, "rb" if key else "wb") as file:
                request = urllib.request.Request(url)
                if key:
                    headers = {"Authorization": f"Bearer {key}", "Content-Length": str(os.path.getsize(name))}
                    request = urllib.request.Request(url, file, headers, method="PUT")
                with urllib.request.urlopen(request, timeout=300, context=context) as answer:
                    if not key:
                        shutil.copyfileobj(answer, file)
                        # Python takes a connection that closes early for the end of the file.
                        if getattr(answer, "length", None):
                            raise OSError(f"the connection closed {answer.length} bytes before the end")
                return
        except Exception as error:  # noqa: BLE001 - any failure is worth another try
            say(f"{url}, try {number}: {error}")
            if number < TRIES:
                time.sleep(5 * number)
    end(EXIT_SANDBOX, f"cannot {'upload' if key else 'download'} {os.path.basename(url)}")


def unpack(name, folder):
    try:
        with tarfile.open(name) as archive:
            # The filter `data` would refuse the links to the site's software that a build leaves.
            if hasattr(tarfile, "tar_filter"):
                archive.extractall(folder, filter="tar")
            else:
                archive.extractall(folder)
    except Exception as error:  # noqa: BLE001 - each compression has its own errors
        end(EXIT_SANDBOX, f"the sandbox {name} cannot be unpacked: {error}")


def literal(text: str) -> str:
    """A replacement for `re.sub` that stands for exactly this text."""
    return text.replace("\\", "\\\\")


def as_list(text):
    if text.startswith("["):
        return [str(item) for item in ast.literal_eval(text)]
    return [item for item in text.split(",") if item]


def remote_inputs():
    """Addresses of the files that the job reads where they are, by name: the pilot has listed them."""
    listed = [pfn.get("name") for pfn in ElementTree.parse("PoolFileCatalog.xml").iter("pfn")]
    return {os.path.basename(urllib.parse.urlsplit(address).path): address for address in listed}


def find_inputs(names, given, top, run):
    """The names by which the command can open its input files."""
    if "--givenPFN" in given:
        return names
    remote = remote_inputs() if "--directIn" in given else {}
    if "--preprocess" in given and os.path.exists("PoolFileCatalog.xml"):
        # Pilots add --directIn only to the arguments of the main step.
        remote = {name: address for name, address in remote_inputs().items() if not os.path.exists(name)}
    found = []
    for name in names:
        source, target = os.path.join(top, name), os.path.join(run, os.path.basename(name))
        if name in remote:
            found.append(remote[name])
            continue
        if not os.path.exists(source):
            end(EXIT_INPUT, f"the input file {name} was not found")
        if not os.path.lexists(target):
            # A container sees the job's directory under another path.
            os.symlink(os.path.relpath(source, os.path.realpath(run)) if "--preprocess" in given else source, target)
        found.append(name)
    return found


def place_secrets(top, run):
    """Gives the command the owner's secrets: as files if their names ask for it, and otherwise as variables."""
    variables = {}
    if os.path.exists(os.path.join(top, SECRETS)):
        with open(os.path.join(top, SECRETS)) as secrets:
            for name, value in (json.load(secrets) or {}).items():
                if name.startswith(SECRET_FILE):
                    with open(os.path.join(run, os.path.basename(name[len(SECRET_FILE):])), "wb") as file:
                        file.write(base64.b64decode(value))
                else:
                    variables[name] = str(value)
        os.replace(os.path.join(top, SECRETS), os.path.join(run, SECRETS))
    return variables


def move_output(source: str, target: str) -> None:
    """A link would lead nowhere from its new place, and pilots store only files."""
    if os.path.isdir(source):
        with tarfile.open(target, "w:gz") as archive:
            archive.add(os.path.realpath(source), os.path.basename(source))
    elif os.path.islink(source):
        shutil.copyfile(source, target)
    else:
        os.replace(source, target)


def keep_report(run: str, top: str) -> None:
    """Puts the job's own report and metadata where the pilot looks for them."""
    found = {}
    for name in (REPORT, METADATA):
        if os.path.exists(os.path.join(run, name)):
            try:
                with open(os.path.join(run, name), "rb") as file:
                    found[name] = json.load(file)
            except ValueError as error:
                if name == METADATA:
                    end(EXIT_OUTPUT, f"{name} is not JSON: {error}")
    report = found.get(REPORT)
    if METADATA in found:
        report = {**(report if isinstance(report, dict) else {"reportVersion": "1.0.0"}), "user_job_metadata": found[METADATA]}
    if report is not None:
        with open(os.path.join(top, REPORT), "w") as text:
            json.dump(report, text)


def open_for_writing(folder: str) -> "dict[str, int]":
    """The files below a folder that processes are writing, with their sizes."""
    found = {}
    for link in glob.glob("/proc/[0-9]*/fd/*"):
        try:
            path = os.readlink(link)
            if path.startswith(folder + "/") and os.lstat(link).st_mode & 0o200:
                found[path] = os.path.getsize(path)
        except OSError:
            continue
    return found


def await_writers(outputs: "list[str]", run: str) -> None:
    """Waits for processes that outlive the command and still write its outputs, as the one behind `>(gzip > out)` does."""
    def is_output(path: str) -> bool:
        name = os.path.relpath(path, run)
        return any(re.search(one[len("regex|"):], name) if one.startswith("regex|") else fnmatch.fnmatch(name, one) for one in outputs)

    before: dict[str, int] = {}
    run, since = os.path.realpath(run), time.monotonic()
    while True:
        now = {path: size for path, size in open_for_writing(run).items() if is_output(path)}
        if not now:
            return
        if now != before:
            before, since = now, time.monotonic()
        elif time.monotonic() - since > WRITER_IDLE:
            end(EXIT_OUTPUT, f"the command has ended, but a process still has {os.path.basename(min(now))} open for writing")
        time.sleep(0.2)


def keep_outputs(outputs, optional, run, top):
    """Moves the outputs to where the pilot looks for them. Returns the names of those that are missing."""
    def is_own(path: str) -> bool:
        """The links to the job's inputs lead to files of the same names beside the work folder."""
        return os.path.realpath(path) != os.path.realpath(os.path.join(top, os.path.basename(path)))

    missing = []
    # Links come first, because they may lead to another output.
    for name, target in sorted(outputs.items(), key=lambda output: not os.path.islink(os.path.join(run, output[0]))):
        if name.startswith("regex|"):
            made = [file for file in os.listdir(run) if re.search(name[len("regex|"):], file) and is_own(os.path.join(run, file))]
            for file in made:
                move_output(os.path.join(run, file), os.path.join(top, file))
        elif "*" in name:
            made = sorted(filter(is_own, glob.glob(os.path.join(run, name))))
            if made:
                with tarfile.open(os.path.join(top, target), "w:gz", dereference=True) as archive:
                    for path in made:
                        archive.add(path, os.path.relpath(path, run))
        else:
            made = [name] if os.path.exists(os.path.join(run, name)) else []
            if made:
                move_output(os.path.join(run, name), os.path.join(top, target))
        if not made and target not in optional:
            missing.append(name)
    return missing


def last_lines(starts):
    """The end of what was written to these files after these positions, in one line."""
    text = ""
    for name, start in starts.items():
        with open(name, "rb") as file:
            file.seek(max(start, os.path.getsize(name) - 4 * LAST_CHARACTERS))
            text += file.read().decode(errors="replace") + "\n"
    return " | ".join(line.strip() for line in text.splitlines() if line.strip())[-LAST_CHARACTERS:]


def run_command(command, run, variables):
    say(f"running: {command}")
    starts = {name: os.path.getsize(name) for name in PRINTED if os.path.exists(name)}
    environment = {**os.environ, **variables, "PATH": ".:" + os.environ.get("PATH", "")}
    code = subprocess.run(["/bin/bash", "-c", command], cwd=run, env=environment, check=False).returncode
    if code != 0:
        # A signal has a negative number here. Shells add 128, and so do retry rules.
        code = code if code > 0 else 128 - code
        end(code, f"the command ended with {code}: {last_lines(starts)}".rstrip(": "))


def shares_files_with_pilot() -> bool:
    """Whether a pilot started this process in its own mount namespace. Sites often run the whole pilot in a container."""
    process = str(os.getppid())
    with contextlib.suppress(OSError):
        while os.readlink(f"/proc/{process}/ns/mnt") == os.readlink("/proc/self/ns/mnt"):
            with open(f"/proc/{process}/cmdline", "rb") as arguments, open(f"/proc/{process}/stat", "rb") as status:
                if any(word.endswith(b"pilot.py") for word in arguments.read().split(b"\0")):
                    return True
                process = status.read().rpartition(b")")[2].split()[1].decode()
    return False


def require_image() -> None:
    """Some pilots ignore a job's image, and the command might then succeed with the wrong software."""
    in_container = any(name in os.environ for name in ("APPTAINER_CONTAINER", "SINGULARITY_CONTAINER", "SHIFTER_RUNTIME"))
    if os.environ.get("MOSO_IN_IMAGE") != "1" and (not in_container or shares_files_with_pilot()):
        end(EXIT_IMAGE, "the job has a container image, but the pilot did not start a container: use a queue whose pilots do")


def package_setup(work: str, run: str) -> str:
    """Shell commands that set up the user's Athena packages, which the client has built with CMake."""
    scripts = sorted(glob.glob(os.path.join(glob.escape(work), "usr/*/*/InstallArea/*/setup.sh")))
    lines = [f'. "$PWD"/{shlex.quote(os.path.relpath(script, run))}' for script in scripts[:1]]
    return "\n".join([*lines, f'export TestArea="$(cd {shlex.quote(os.path.relpath(work, run))} && pwd)"', ""])


def write_container_script(commands: "list[str]", variables: "dict[str, str]", run: str) -> None:
    """Writes a script that needs only a POSIX shell. The commands run in bash if the image has it, as they do elsewhere."""
    lines = [f"cd ./{shlex.quote(os.path.relpath(run))} || exit"]
    if variables:
        with open(os.open(os.path.join(run, SECRET_SCRIPT), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as secrets:
            names = [name for name in variables if re.fullmatch(r"[A-Za-z_][A-Za-z_0-9]*", name)]
            secrets.writelines(f"export {name}={shlex.quote(variables[name])}\n" for name in names)
        lines += [f". ./{SECRET_SCRIPT}", f": > {SECRET_SCRIPT}"]
    lines += ["run_gen_shell=$(command -v bash) || run_gen_shell=/bin/sh", 'export PATH=".:$PATH"']
    lines += [f'"$run_gen_shell" -c {shlex.quote(command)} || exit' for command in commands]
    with open(CONTAINER_SCRIPT, "w") as script:
        script.write("\n".join(["#!/bin/sh", *lines, ""]))
    os.chmod(CONTAINER_SCRIPT, 0o755)


def make_executable(command: str, run: str) -> None:
    """Lets a command begin with a script of the sandbox that has no execute permission."""
    path = os.path.realpath(os.path.join(run, re.split(r"[\s;&|<>]", command.strip())[0].strip("'\"")))
    if path.startswith(os.getcwd() + "/") and os.path.isfile(path):
        os.chmod(path, os.stat(path).st_mode | 0o100)


def upload_library(given: "dict[str, str]", work: str) -> None:
    """Makes the library that the task's jobs unpack: the sandbox, and what the user's command has built in it."""
    def movable(member: tarfile.TarInfo) -> tarfile.TarInfo:
        """Jobs unpack the library in other folders."""
        if member.issym() and member.linkname.startswith(work + "/"):
            member.linkname = os.path.relpath(member.linkname, os.path.dirname(os.path.join(work, member.name)))
        return member

    with tarfile.open("library", "w:gz") as archive:
        archive.add(work, ".", filter=movable)
    transfer(given["-o"], "library", given["--key"])


def start_of(path: str, unpacked: bool = False) -> bytes:
    with gzip.open(path) if unpacked and is_packed(path) else open(path, "rb") as file:
        return file.read(1 << 16)


def is_packed(path: str) -> bool:
    return start_of(path).startswith(b"\x1f\x8b")


def is_lines(path: str) -> bool:
    """Whether a file has text, or compressed text, that can go on in another file."""
    return not re.search(rb"[\x00-\x06\x0e-\x1a]", start_of(path, unpacked=True)) and not STRUCTURED.search(path)


def headings(sources: "list[str]") -> "set[bytes]":
    """The first lines of tables, unless they have numbers."""
    firsts = {start_of(source, unpacked=True).split(b"\n")[0] for source in sources if TABLE.search(source)}
    return {line for line in firsts if line and not re.search(rb"(^|[,;\t])\s*[-+.\d]+\s*([,;\t]|$)", line)}


def join_lines(sources: "list[str]", target: str) -> None:
    """Puts files one after the other. The heading that tables have in common is written once."""
    has_heading = bool(headings(sources))
    with open(target, "wb") as merged:
        for source in [source for source in sources if os.path.getsize(source)]:
            with open(source, "rb") as part:
                if has_heading and merged.tell() and headings([source]):
                    part.readline()
                shutil.copyfileobj(part, merged)
                part.seek(-1, os.SEEK_END)
                if part.read() != b"\n" and source != sources[-1] and not is_packed(source):
                    merged.write(b"\n")


def merge_by_format(sources: "list[str]", target: str) -> None:
    """Joins lines of text, and makes an archive of anything else."""
    if len(sources) == 1:
        shutil.copyfile(sources[0], target)
    elif all(map(is_lines, sources)) and len(headings(sources)) <= (0 if any(map(is_packed, sources)) else 1):
        join_lines(sources, target)
    else:
        with tarfile.open(target, "w:gz", dereference=True) as archive:
            for source in sources:
                archive.add(source, os.path.basename(source))


def prepare_merge(given: "dict[str, str]", top: str, run: str) -> "list[str]":
    """Returns the commands that merge with the user's script or with `hadd`. Other files are merged here."""
    script, commands = given.get("-j", ""), []
    directory = os.path.relpath(top, run) if "--preprocess" in given else top
    for name, names in ast.literal_eval(given["--merge"]).items():
        target, sources = os.path.join(directory, name), [os.path.join(directory, source) for source in names]
        if not sources:
            continue
        if not script and len(sources) > 1 and re.search(r"\.root(\.\d+)*$", name):
            commands.append(shlex.join(["hadd", target, *sources]))
        elif not script or len(sources) == 1 and "--mergeSingleFile" not in given:
            merge_by_format(names, name)
        elif "%IN" in script or "%OUT" in script:
            commands.append(script.replace("%IN", ",".join(sources)).replace("%OUT", target))
        else:
            commands.append(f"{script} {shlex.join(['-o', target, *sources])}")
    return commands


def command_and_outputs(given: "dict[str, str]") -> "tuple[str, dict[str, str]]":
    """The user's command, and the final name of each file that it writes."""
    command = urllib.parse.unquote(given.get("-p", "") or given.get("-j", ""))
    outputs = ast.literal_eval(given.get("-o", "{}") or "{}")
    if "--trf" in given:
        if set(outputs) - {"IROOT"}:
            end(EXIT_OUTPUT, f"with --trf, name all outputs with %OUT or --extOutFile: {outputs}")
        outputs = dict(outputs.get("IROOT", []))
    # A transformation records the names of its outputs in the files and in its report.
    if "--execWithRealFileNames" in given or "--trf" in given:
        for name in [name for name in outputs if "*" not in name and not name.startswith("regex|")]:
            real = outputs.pop(name)
            command, count = re.subn(rf"(?<![^\s=\"'>]){re.escape(name)}(?![^\s\"',;])", literal(real), command)
            outputs[real if count else name] = real
    return command, outputs


def prepare_work(given: "dict[str, str]", top: str, run: str) -> str:
    """Makes the inputs available, and returns the user's command with their names."""
    command = command_and_outputs(given)[0]
    for name in ("CORE_NUMBER", "PROC_NUMBER"):
        command = command.replace(f"%{name}", os.environ.get(f"ATHENA_{name}", "1"))
    # Pilots copy a database release, however the job reads its other inputs.
    copied = {option: value for option, value in given.items() if option not in ("--givenPFN", "--directIn")}
    find_inputs(as_list(given.get("--dbrFile", "")), copied, top, run)
    if "--trf" in given:
        names = [name for option in ("-i", "-m", "-n", "--beamHalo", "--beamGas") for name in as_list(given.get(option, ""))]
        found = dict(zip(names, find_inputs(names, given, top, run)))
        return re.sub(r"""[^\s=,;"']+""", lambda word: found.get(word[0], word[0]), command)
    streams = {"IN": as_list(given.get("-i", "")), **ast.literal_eval(given.get("--inMap", "{}"))}
    listings = dict(pair.split(":") for pair in given.get("--writeInputToTxt", "").split(",") if pair)
    for stream, names in streams.items():
        inputs = ",".join(find_inputs(names, given, top, run))
        if re.search(rf"%{stream}\b", command) and re.search(r"[$`;|<>'\"\\\n]", inputs):
            end(EXIT_INPUT, f"a file name in %{stream} contains special shell characters: rename the file, or use --writeInputToTxt: {inputs}")
        command = re.sub(rf"%{stream}\b", literal(inputs), command)
        if stream in listings:
            with open(os.path.join(run, listings[stream]), "w") as listing:
                # Programs split this at commas, so a newline would become part of the last name.
                listing.write(inputs)
    return command


def prepare(given: "dict[str, str]", top: str, work: str, run: str) -> "list[str]":
    """Unpacks the sandbox, and returns the shell commands of the job."""
    os.makedirs(work, exist_ok=True)
    for option in ("-a", "--libTgz", "-l") + (("-i",) if "--build" in given else ()):
        url = given.get(option, "")
        if url:
            name = os.path.basename(url)
            if not os.path.exists(name):
                transfer(url if "://" in url else given.get("--sourceURL", "").rstrip("/") + "/cache/" + name, name)
            unpack(name, work)
    os.makedirs(run, exist_ok=True)
    if "--build" in given:
        commands = [urllib.parse.unquote(given["--bexec"])] if given.get("--bexec") else []
    elif "--merge" in given:
        commands = prepare_merge(given, top, run)
    else:
        commands = [prepare_work(given, top, run)]
    for command in commands:
        make_executable(command, run)
    setup = package_setup(work, run) if "--useAthenaPackages" in given or "--trf" in given else ""
    return [setup + command for command in commands]


def collect(given: "dict[str, str]", top: str, work: str, run: str) -> None:
    """Delivers what the commands have made."""
    if "--build" in given:
        upload_library(given, work)
    elif "--merge" in given:
        for name, sources in ast.literal_eval(given["--merge"]).items():
            if sources and not os.path.exists(name):
                end(EXIT_OUTPUT, f"the merge script did not write {name}")
    else:
        outputs = command_and_outputs(given)[1]
        await_writers(list(outputs), run)
        keep_report(run, top)
        missing = keep_outputs(outputs, as_list(given.get("--allowNoOutput", "")), run, top)
        if missing:
            end(EXIT_OUTPUT, f"the command did not write {', '.join(missing)}")


def main():
    try:
        options, _ = getopt.gnu_getopt(sys.argv[1:], SHORT, LONG + IDLE)
    except getopt.GetoptError as error:
        end(2, f"wrong arguments: {error}")
    given = dict(options)
    top = os.getcwd()
    work = os.path.join(top, "workDir")
    run = os.path.normpath(os.path.join(work, given.get("-r", ".")))
    if "--postprocess" in given:
        return collect(given, top, work, run)
    if "--requireImage" in given and "--preprocess" not in given:
        require_image()
    commands = prepare(given, top, work, run)
    # Secrets must not end up in a library.
    variables = {} if "--build" in given else place_secrets(top, run)
    if "--preprocess" in given:
        return write_container_script(commands, variables, run)
    try:
        for command in commands:
            run_command(command, run, variables)
        collect(given, top, work, run)
    finally:
        if "--trf" in given:
            # Pilots leave the work directory out of the job's log.
            for name in fnmatch.filter(os.listdir(run), "log.*"):
                if not os.path.lexists(name):
                    os.replace(os.path.join(run, name), name)


if __name__ == "__main__":
    main()
