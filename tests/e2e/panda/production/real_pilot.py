"""Starts the pilot of the package panda-pilot at a site of the grid."""

import configparser
import json
import os
import sysconfig
import tempfile
from pathlib import Path

from grid import HERE, SITES, Grid, Json

# Nothing listens here, because the test has a network namespace of its own.
NOWHERE = "http://127.0.0.1:1"


def storage(site: str) -> Json:
    """Describes a storage as CRIC does. The pilot needs the entry, but takes the real paths from Rucio."""
    protocol = [{"endpoint": "file://localhost", "path": "/nowhere/", "flavour": "file", "id": 1}]
    protocols = dict.fromkeys(("read_lan", "read_wan", "write_lan", "write_wan"), protocol)
    return {"name": site, "site": site, "state": "ACTIVE", "type": "DATADISK", "is_deterministic": True, "arprotocols": protocols}


class Pilot:
    """A pilot that asks the node at `url` for one job, and downloads the job's program from `software`."""

    def __init__(self, grid: Grid, site: str, url: str, software: str, fault: str = "") -> None:
        self.directory = Path(tempfile.mkdtemp(prefix=f"pilot-{site}-", dir=grid.directory))
        self.configure(grid, site, url)
        host, port = url.rsplit(":", 1)
        # The pilot kills its user's orphaned processes, so it gets a process namespace of its own.
        command: list[object] = [
            "bwrap",
            "--dev-bind",
            "/",
            "/",
            "--unshare-pid",
            "--as-pid-1",
            "--proc",
            "/proc",
            "--die-with-parent",
        ]
        command += [grid.panda / "venv/bin/python", HERE.parents[3] / "node/panda/start_pilot.py", grid.panda / "pilot"]
        command += ["--baseurls", software, "--url", host, "-p", port, "--cacert", grid.ca, "-q", f"Q_{site}", "-j", "managed"]
        command += ["--queuedata-url", f"{url}/cache/schedconfig/Q_{site}.all.json"]
        command += ["--storagedata-url", self.directory / "storages.json", "--pilot-user", "generic", "-t", "-d"]
        command += ["--use-rucio-traces", "False", "--cleanup", "False", "-v", "1", "-x", "1"]
        env = {
            "PATH": grid.env["PATH"],
            "HOME": self.directory,
            "PYTHONPATH": f"{HERE / 'offline'}:{sysconfig.get_path('purelib')}",
            "RUCIO_CONFIG": os.environ["RUCIO_CONFIG"],
            "HARVESTER_PILOT_CONFIG": self.directory / "pilot.cfg",
            "X509_CERT_DIR": grid.env["X509_CERT_DIR"],
            "CURL_CA_BUNDLE": grid.ca,
            "PANDA_AUTH_DIR": f"{self.directory}/",
            "PANDA_AUTH_TOKEN": "token",
            "PANDA_AUTH_ORIGIN": "toy",
            "PANDA_HOSTNAME": self.directory.name,
            "PILOT_NOKILL": "1",
            "TOY_FAULT": fault,
        }
        with (self.directory / "log").open("w") as log:
            self.process = grid.start(command, cwd=self.directory, env=env, stdout=log, stderr=log)

    def configure(self, grid: Grid, site: str, url: str) -> None:
        """Writes the pilot's default configuration, with short heartbeats and without outside hosts."""
        queue_data = f"{url}/cache/schedconfig/Q_{site}.all.json"
        queues, storages = self.directory / "queues.json", self.directory / "storages.json"
        queues.write_text(json.dumps({f"Q_{site}": grid.request(queue_data, grid.pilot_tokens[site]).json()}))
        storages.write_text(json.dumps({name: storage(name) for name in SITES}))
        (self.directory / "token").write_text(grid.pilot_tokens[site])
        config = configparser.RawConfigParser()
        config.read(grid.panda / "pilot/pilot/util/default.cfg")
        config["Pilot"].update(pandaserver=url, iddsserver=url, rtlogging=f"logstash;{NOWHERE}", heartbeat="10", update_sleep="5")
        config["Information"].update(queuedata_url=queue_data, queues_url=str(queues), storages_url=str(storages))
        config["Rucio"].update(url=NOWHERE, host=grid.rucio_url)
        with (self.directory / "pilot.cfg").open("w") as file:
            config.write(file)

    def said(self, text: str) -> bool:
        return text in (self.directory / "log").read_text(errors="replace")

    def is_spent(self) -> bool:
        """Whether the pilot has nothing left to do. It would linger for another minute."""
        return self.process.poll() is not None or self.said("job summary report") or self.said("did not get a job")
