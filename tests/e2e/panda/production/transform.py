#!/usr/bin/env python3
"""A toy for ATLAS's transformations. It takes their arguments, and its files hold one event per line, as JSON.

Each run appends a record of itself to the events that it writes, so the final files tell the whole history.
TOY_FAULT=crash makes it fail halfway through its output, and TOY_FAULT=hang makes it stop there.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path


def files(value: str) -> list[Path]:
    """Parses a comma-separated list, or reads it from the file that follows an `@`."""
    names = Path(value[1:]).read_text().split() if value.startswith("@") else value.split(",")
    paths = [Path(name) for name in names]
    if missing := [path for path in paths if not path.exists()]:
        sys.exit(f"missing input files: {missing}")
    return paths


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument(*(f"--input{kind}File" for kind in ("EVNT", "HITS", "AOD", "DAOD_PHYS")), dest="inputs", type=files)
    parser.add_argument(*(f"--output{kind}File" for kind in ("EVNT", "HITS", "AOD", "AOD_MRG", "DAOD_PHYS_MRG")), dest="output")
    secondary = ("--inputLowPtMinbiasHitsFile", "--inputHighPtMinbiasHitsFile", "--conditions", "--inputLogsFile")
    parser.add_argument(*secondary, dest="secondary", type=files, action="extend", default=[])
    for name in ("firstEvent", "skipEvents", "maxEvents", "randomSeed", "jobNumber", "ecmEnergy"):
        parser.add_argument(f"--{name}", type=int)
    for name in ("outputDAODFile", "formats", "preExec"):
        parser.add_argument(f"--{name}")
    return parser.parse_args()


def main() -> None:
    args = arguments()
    output = args.output or f"DAOD_{args.formats}.{args.outputDAODFile}"
    if args.inputs:
        events = [json.loads(line) for path in args.inputs for line in path.read_text().splitlines()]
        events = events[args.skipEvents :][: None if args.maxEvents == -1 else args.maxEvents]
    else:
        events = [{"number": args.firstEvent + index, "runs": {}} for index in range(args.maxEvents)]
    run = {"output": output, "seed": args.randomSeed, "secondary": [path.name for path in args.secondary]}
    for event in events:
        event["runs"][Path(sys.argv[0]).name] = run

    fault = os.environ.get("TOY_FAULT")
    written = events[: len(events) // 2] if fault else events
    Path(output).write_text("".join(json.dumps(event) + "\n" for event in written))
    while fault == "hang":
        time.sleep(1)
    if fault:
        sys.exit("the site's software is broken")
    report = {"files": {"output": [{"subFiles": [{"name": output, "nentries": len(events)}]}]}}
    Path("jobReport.json").write_text(json.dumps(report))


if __name__ == "__main__":
    main()
