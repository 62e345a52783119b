"""Prints the arguments and output names that PanDA's own code gives to jobs.

usage: jedi.py SOURCES CASES

SOURCES is the unpacked source archive of panda-server. CASES is a JSON file with a list of jobs. Each has the task's
`params`, its `position`, its `files` by dataset, and the number of `events` in each file of the first input.

Three methods of PanDA do the work: one reads the parameters, one names the outputs, and one fills in the arguments.
This script stands in for the database and for the splitting.
"""

import ast
import json
import sys
import warnings
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock


def load(path: str, method: str = "", **names: Any) -> Any:
    """Defines a module of PanDA, or only one of its methods. Imports of other packages get `names` or mocks."""
    tree = ast.parse(Path(sys.argv[1], path).read_text())
    body: list[ast.stmt] = []
    for node in tree.body:
        if isinstance(node, ast.ImportFrom) and (node.module or "").split(".")[0] not in sys.stdlib_module_names:
            names = {alias.asname or alias.name: MagicMock() for alias in node.names} | names
        elif isinstance(node, (ast.Import, ast.ImportFrom)) or not method:
            body.append(node)
        elif isinstance(node, ast.ClassDef):
            body += [item for item in node.body if isinstance(item, ast.FunctionDef) and item.name == method]
    exec(compile(ast.Module(body, []), path, "exec"), names)  # noqa: S102
    return names[method] if method else SimpleNamespace(**names)


# PanDA's regular expressions are not raw strings.
warnings.simplefilter("ignore")
RULES = load("pandaserver/taskbuffer/task_split_rules.py")
Task = load("pandaserver/taskbuffer/JediTaskSpec.py", task_split_rules=RULES).JediTaskSpec
Dataset = load("pandaserver/taskbuffer/JediDatasetSpec.py", get_sql_IN_bind_variables=lambda *_, **__: ("", {})).JediDatasetSpec
File = load("pandaserver/taskbuffer/JediFileSpec.py").JediFileSpec
REFINER = "pandajedi/jedirefine/TaskRefinerBase.py"
UTILS = load("pandajedi/jedirefine/RefinerUtils.py")
refine = load(REFINER, "doBasicRefine", RefinerUtils=UTILS, JediDatasetSpec=Dataset, JediTaskSpec=Task)
set_rule = load(REFINER, "setSplitRule")
name_outputs = load(
    "pandaserver/taskbuffer/db_proxy_mods/task_complex_module.py", "getOutputFiles_JEDI", JediFileSpec=File
)
make_arguments = load("pandajedi/jediorder/JobGenerator.py", "makeJobParameters", TIME_PROFILE_DEEP=1)
SERVER = MagicMock(time_profile_level=0)


def read_task(params: dict[str, Any]) -> None:
    SERVER.configure_mock(
        taskSpec=Task(), inMasterDatasetSpec=[], inSecDatasetSpecList=[], outDatasetSpecList=[], outputTemplateMap={}
    )
    SERVER.ddmIF.getInterface().listDatasets = lambda name: [name]
    SERVER.getParamsForEventServiceMerging = lambda _: None
    SERVER.setJobParamsTemplate = lambda template: setattr(SERVER.taskSpec, "jobParamsTemplate", template)
    SERVER.setSplitRule = lambda *rule: set_rule(SERVER, *rule)
    # PanDA removes the template's last character even if the last item has no padding. moso keeps it.
    refine(SERVER, params | {"jobParameters": [*params["jobParameters"], {"type": "constant", "value": ""}]})


def outputs(position: int) -> tuple[dict[str, Any], int]:
    """A job's outputs by stream, and its serial number. Each earlier job has used one number."""
    templates = [
        (0, 0, row["filenameTemplate"], row["serialNr"] + position, row["outtype"], row["streamName"])
        for rows in SERVER.outputTemplateMap.values()
        for row in rows
    ]
    SERVER.cur.fetchall.side_effect = [[(0, "", "", None, "", "output")], templates]
    files, serial, *_ = name_outputs(SERVER, 1, None, True, False, None, False, False, None, None, "", False, None, [])
    return files, serial


def inputs(case: dict[str, Any]) -> list[tuple[Any, list[Any]]]:
    streams: list[tuple[Any, list[Any]]] = []
    for dataset in SERVER.inMasterDatasetSpec + SERVER.inSecDatasetSpecList:
        if dataset.type == "random_seed":
            continue
        dataset.masterID = 1 if streams else None
        sequence = [str(1 + dataset.getOffset() + case["position"])]
        names = sequence if dataset.isSeqNumber() else case["files"][dataset.datasetName]
        first = 1 + SERVER.taskSpec.getFirstEventOffset() + case["position"] * len(names) * case["events"]
        # PanDA gives a file a range of events only if the task has nEventsPerJob.
        events = {"firstEvent": first, "startEvent": None, "endEvent": None}
        streams.append((dataset, [SimpleNamespace(lfn=name, fsize=1, **events) for name in names]))
    return streams


def job(case: dict[str, Any]) -> dict[str, Any]:
    params, position = case["params"], case["position"]
    read_task(params)
    written, serial = outputs(position)
    spec = SimpleNamespace(attemptNr=1, addFile=lambda _: None)
    seeds = [SimpleNamespace(firstEvent=position + 1, convertToJobFileSpec=lambda *_, **__: None)]
    given: tuple[Any, ...] = (SERVER.taskSpec, inputs(case), written, serial, [], spec)
    arguments, _ = make_arguments(SERVER, *given, True, params, False, [], False, seeds, None, None)
    return {"arguments": arguments.rstrip(), "outputs": [file.lfn for file in written.values()]}


if __name__ == "__main__":
    json.dump([job(case) for case in json.loads(Path(sys.argv[2]).read_text())], sys.stdout)
