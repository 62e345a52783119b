"""Five tasks in ATLAS's style, each of which reads the output of the one before, and what they must produce."""

import json
from collections import Counter
from collections.abc import Callable

from grid import HERE, Grid, Json

STEPS = ("generation", "simulation", "pileup", "merge", "derivation")
PROGRAMS = ("Gen_tf.py", "Sim_tf.py", "Reco_tf.py", "AODMerge_tf.py", "Derivation_tf.py", "DAODMerge_tf.py")
# The generation continues a sample of 100 jobs with 10 events each.
EVENTS = list(range(1001, 1061))
SEEDS = [*range(101, 107), *range(201, 205), 301, 302]
EVENTS_PER_FILE = {"evgen.EVNT": 10, "simul.HITS": 15, "pile.AOD": 30, "merge.AOD": 60, "deriv.DAOD_PHYS": 30}


def submit(grid: Grid, edit: Callable[[str], str] = str) -> list[int]:
    """Submits all tasks before any job has run. `edit` may change the text of each map."""
    for name, files in (("mc.minbias.low", 4), ("mc.minbias.high", 2), ("mc.conditions", 2)):
        grid.add_dataset(name, files)
    tasks: list[int] = []
    for step in STEPS:
        params = json.loads(edit((HERE / f"maps/{step}.json").read_text()))
        tasks.append(grid.submit(params, tasks[-1] if tasks else None))
    return tasks


def check_dataset(grid: Grid, step: str) -> list[Json]:
    """Checks that a step's dataset holds each event exactly once, and returns the events."""
    dataset = f"mc.900001.toy.{step}.v1"
    lines = {name: path.read_text().splitlines() for name, path in grid.paths("mc", dataset).items()}
    events = [json.loads(line) for file in lines.values() for line in file]
    numbers = sorted(event["number"] for event in events)
    assert numbers == EVENTS, f"{dataset} holds the events {numbers}"
    for file in grid.rucio.list_files("mc", dataset):
        assert file["events"] == len(lines[file["name"]]) == EVENTS_PER_FILE[step], file
    assert not grid.rucio.get_did("mc", dataset)["open"], f"{dataset} is still open"
    return events


def check(grid: Grid) -> None:
    *_, final = [check_dataset(grid, step) for step in EVENTS_PER_FILE]
    runs = {run["output"]: run for event in final for run in event["runs"].values()}
    seeds = sorted(run["seed"] for run in runs.values() if run["seed"] is not None)
    assert seeds == SEEDS, f"the jobs used the seeds {seeds}"
    for event in final:
        assert tuple(event["runs"]) == PROGRAMS, event
        # A pile-up job reads two files of hits, and the ratios are 1.5 and 0.5.
        secondary = Counter(name.split("._")[0] for name in set(event["runs"]["Reco_tf.py"]["secondary"]))
        assert secondary == {"mc.minbias.low": 3, "mc.minbias.high": 1, "mc.conditions": 2}, event
    (merged,) = grid.paths("mc", "mc.900001.toy.merge.AOD.v1").values()
    assert "CERN" in merged.parts, f"the token dst:CERN sent the output to {merged}"
    print(f"the final files hold each of {len(final)} events once, and each of {len(seeds)} seeds was used once")
