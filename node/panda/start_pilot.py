"""Starts the pilot of the package panda-pilot 3.7, and gives it the option --baseurls of newer pilots.

That pilot downloads a job's wrapper only from two fixed hosts, so it would fail every job whose wrapper moso serves.
It also ignores a job's container image, so this script fails such jobs instead of running them on the host.

usage: start_pilot.py FOLDER --baseurls URL[,URL] [options of the pilot]     FOLDER: the unpacked source archive
"""

import argparse
import os
import runpy
import shlex
import sys

NO_CONTAINER = "echo CRITICAL: the job has a container image, but this pilot cannot start containers; exit 42"


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__, add_help=False, allow_abbrev=False)
    parser.add_argument("folder", type=os.path.abspath)
    parser.add_argument("--baseurls", required=True)
    own, others = parser.parse_known_args()
    sys.path.insert(0, own.folder)
    # Python 3.13 has no module `pipes`. The pilot uses only its `quote`, which is that of `shlex`.
    sys.modules["pipes"] = shlex

    from pilot.user.generic import common, setup

    setup.get_valid_base_urls = lambda order=None: [order] if order else own.baseurls.split(",")
    on_host = common.get_analysis_run_command
    if os.environ.get("MOSO_IN_IMAGE") != "1":
        common.get_analysis_run_command = lambda job, wrapper: NO_CONTAINER if job.imagename else on_host(job, wrapper)
    sys.argv[1:] = others
    runpy.run_path(os.path.join(own.folder, "pilot.py"), run_name="__main__")


if __name__ == "__main__":
    main()
