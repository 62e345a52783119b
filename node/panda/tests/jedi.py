"""Prints the arguments, inputs and output names of the jobs that PanDA's own code makes of task maps.

usage: jedi.py SOURCES < MAPS

SOURCES is the unpacked source archive of panda-server. MAPS is a JSON list of task parameters, in which each input has
the contents of its dataset as `files`. For a map with `mergeOutput`, the script prints the merge jobs instead. Each input
file then has its `dataset`, and under `written` the sizes and events of the outputs of the job that reads it.

PanDA's refiner, file feeder, splitter and argument code do the work. This script stands in for the database, for Rucio
and for a site without limits.
"""

import ast
import contextlib
import copy
import json
import sys
import warnings
from itertools import groupby
from pathlib import Path
from types import MethodType, SimpleNamespace
from typing import Any


class Stub(SimpleNamespace):
    """Has the given attributes. Any other attribute can be used or called, and does nothing."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return NOTHING

    def __iter__(self) -> Any:
        return iter(())

    def __call__(self, *_: Any, **__: Any) -> Any:
        return NOTHING


NOTHING = Stub()


def load(path: str, method: str = "", **names: Any) -> Any:
    """Defines a module of PanDA, or only one of its methods. Imports of other packages get `names` or stubs."""
    tree = ast.parse(Path(sys.argv[1], path).read_text())
    body: list[ast.stmt] = []
    for node in tree.body:
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            module = node.module if isinstance(node, ast.ImportFrom) else node.names[0].name
            if (module or "").split(".")[0] in sys.stdlib_module_names:
                body.append(node)
            else:
                names = {alias.asname or alias.name: NOTHING for alias in node.names} | names
        elif not method:
            body.append(node)
        elif isinstance(node, ast.ClassDef):
            body += [item for item in node.body if isinstance(item, ast.FunctionDef) and item.name == method]
    exec(compile(ast.Module(body, []), path, "exec"), names)  # noqa: S102
    return names[method] if method else SimpleNamespace(**names)


# PanDA's regular expressions are not raw strings.
warnings.simplefilter("ignore")
SPECS, REFINER = "pandaserver/taskbuffer", "pandajedi/jedirefine/TaskRefinerBase.py"
DATABASE = f"{SPECS}/db_proxy_mods/task_complex_module.py"
RULES = load(f"{SPECS}/task_split_rules.py")
NAMES = {"task_split_rules": RULES, "get_sql_IN_bind_variables": lambda *_, **__: ("", {}), "logger": NOTHING}
NAMES |= {name: getattr(load(f"{SPECS}/{name}.py", **NAMES), name) for name in ("JediTaskSpec", "JediDatasetSpec", "JediFileSpec")}
NAMES["RefinerUtils"] = load("pandajedi/jedirefine/RefinerUtils.py")
NAMES["RefinerUtils"].get_initial_global_share = NOTHING
NAMES["CoreUtils"] = Stub(getEffectiveFileSize=load("pandaserver/srvcore/CoreUtils.py").getEffectiveFileSize)
NAMES["InputChunk"] = load(f"{SPECS}/InputChunk.py", **NAMES).InputChunk
FILTER = Stub(isMatched=MethodType(load(f"{SPECS}/db_proxy_mods/task_utils_module.py", "isMatched"), NOTHING))
read_rules, refine, set_rule = (load(REFINER, name, **NAMES) for name in ("extractCommon", "doBasicRefine", "setSplitRule"))
feed = load("pandajedi/jediorder/ContentsFeeder.py", "feed_contents_to_tasks", **NAMES)
insert_files = load(DATABASE, "insertFilesForDataset_JEDI", get_task_utils_module=lambda _: FILTER, **NAMES)
SPLITTER = Stub()
load("pandajedi/jediorder/JobSplitter.py", "__init__")(SPLITTER)
split = load("pandajedi/jediorder/JobSplitter.py", "doSplit", **NAMES)
name_outputs = load(DATABASE, "getOutputFiles_JEDI", **NAMES)
make_arguments = load("pandajedi/jediorder/JobGenerator.py", "makeJobParameters", TIME_PROFILE_DEEP=1)
REQUIRED = "taskName userName vo prodSourceLabel taskPriority architecture transUses transHome processingType taskType"
# No map has more jobs.
JOBS_MAX = 50


def fail(*_: Any) -> None:
    """PanDA only logs most exceptions."""
    raise SystemExit(f"PanDA's code failed: {sys.exc_info()[1]!r}")


class Inserted(BaseException):
    """Stops the feeder once it has written a dataset's files. The rest of its work is bookkeeping."""


def insert(dataset: Any, *args: Any, **options: Any) -> dict[str, Any]:
    def store(_: str, rows: list[dict[str, Any]]) -> None:
        for row in rows:
            file = NAMES["JediFileSpec"]()
            vars(file).update({column[1:]: value for column, value in row.items()}, lfn=str(row[":lfn"]))
            dataset.addFile(file)
        raise Inserted

    states = iter([("defined", NOTHING), ("defined", 0, dataset.state, 0, 0)])
    lists = iter([[], zip(range(200))])
    cursor = Stub(fetchone=states.__next__, fetchall=lists.__next__, executemany=store)
    with contextlib.suppress(Inserted):
        insert_files(Stub(cur=cursor, dump_error_message=fail), dataset, *args, **options)
    return {"ret_val": True, "missingFileList": [], "numUniqueLfn": 1, "diagMap": {"isRunningTask": True}}


def read_task(params: dict[str, Any]) -> Any:
    refiner = Stub(inMasterDatasetSpec=[], inSecDatasetSpecList=[], outDatasetSpecList=[], outputTemplateMap={}, in_content_dataset_specs=[])
    refiner.ddmIF = Stub(getInterface=lambda *_: Stub(listDatasets=lambda name: [name], expandContainer=lambda name: [name], listDatasetReplicas=lambda _: {}))
    refiner.unmergeMasterDatasetSpec, refiner.unmergeDatasetSpecMap = {}, {}
    refiner.getParamsForEventServiceMerging = lambda _: None
    refiner.setJobParamsTemplate = lambda template: setattr(refiner.taskSpec, "jobParamsTemplate", template)
    refiner.setSplitRule = MethodType(set_rule, refiner)
    read_rules(refiner, 1, params, Stub(getQueueWithSelParams=lambda *_, **__: (NOTHING, "")), None)
    refine(refiner, params)
    return refiner


def fill(task: Any, params: dict[str, Any], datasets: list[Any], contents: dict[str, list[Any]]) -> None:
    def listing(name: str, **_: Any) -> dict[str, Any]:
        files = [file if isinstance(file, dict) else {"lfn": file, "fsize": 0} for file in contents[name]]
        return {file["lfn"]: file | {"scope": "mc", "filesize": file["fsize"], "checksum": ""} for file in files}

    def run(text: str, datasets: list[Any]) -> None:
        database = Stub(
            getTaskWithID_JEDI=lambda *_: (True, task),
            getDatasetsWithJediTaskID_JEDI=lambda *_: (True, []),
            getTaskParamsWithID_JEDI=lambda _: text,
            insertFilesForDataset_JEDI=insert,
        )
        rucio = Stub(getDatasetMetaData=lambda *_, **__: {"state": "closed"}, getFilesInDataset=listing)
        feed(Stub(taskBufferIF=database, ddmIF=Stub(getInterface=lambda *_: rucio)), [(1, datasets)])

    for number, dataset in enumerate(datasets, 1):
        dataset.datasetID, dataset.masterID = number, 1 if number > 1 else None
        if dataset.isSeqNumber():
            dataset.setNumRecords(JOBS_MAX)
    run(json.dumps(params), datasets[:1])
    # From nFiles, PanDA estimates how many secondary files it needs, and adds more records when they run out.
    run(json.dumps({key: value for key, value in params.items() if key != "nFiles"}), datasets[1:])


def chunks(task: Any, datasets: list[Any], *, merges: bool = False) -> list[Any]:
    chunk = NAMES["InputChunk"](task, datasets[0], datasets[1:])
    chunk.isMerging = merges
    chunk.setUseScout(False)
    chunk.siteCandidates["site"] = candidate = Stub(siteName="site", get_overridden_attribute=lambda _: None)
    chunk.getOneSiteCandidate = lambda *_, **__: (candidate, "")
    site = Stub(maxwdir=10**9, maxtime=0, mintime=0, coreCount=1, corepower=10, get_job_chunk_size=lambda: None)
    _, batches, _ = split(SPLITTER, task, chunk, Stub(getSite=lambda _: site))
    return [inputs for batch in batches for inputs in batch["subChunks"]]


def outputs(refiner: Any, position: int) -> tuple[dict[str, Any], int]:
    """A job's outputs by stream, and its serial number. Each earlier job has used one number."""
    templates = [
        (0, 0, row["filenameTemplate"], row["serialNr"] + position, row["outtype"], row["streamName"])
        for rows in refiner.outputTemplateMap.values()
        for row in rows
    ]
    database = Stub(cur=Stub(fetchall=iter([[(0, "", "", None, "", "output")], templates]).__next__), dump_error_message=fail)
    files, serial, *_ = name_outputs(database, 1, None, True, False, None, False, False, None, None, "", False, None, [])
    return files, serial


def job(refiner: Any, params: dict[str, Any], position: int, inputs: list[Any]) -> dict[str, Any]:
    written, serial = outputs(refiner, position)
    given: tuple[Any, ...] = (Stub(time_profile_level=0), refiner.taskSpec, inputs, written, serial, [], Stub(attemptNr=1))
    arguments, _ = make_arguments(*given, True, params, False, [], False, [Stub(firstEvent=position + 1)], None, None)
    read = dict.fromkeys(file.lfn for dataset, files in inputs if not dataset.isPseudo() for file in files)
    return {"arguments": arguments.rstrip(), "inputs": list(read), "outputs": [file.lfn for file in written.values()]}


def unmerged(refiner: Any, files: list[dict[str, Any]]) -> list[Any]:
    """The datasets of the logs and outputs that the jobs for these input files have written, the logs first."""
    templates = [*refiner.unmergeMasterDatasetSpec.values(), *refiner.unmergeDatasetSpecMap.values()]
    datasets = [copy.copy(template) for template in templates]
    fields = refiner.taskSpec.getFieldNumToLFN() if refiner.taskSpec.useFileAsSourceLFN() else []
    for number, dataset in enumerate(datasets):
        dataset.datasetID, dataset.masterID, dataset.Files = number + 1, 1 if number else None, []
        for file in files:
            source, spec = NAMES["JediFileSpec"](), NAMES["JediFileSpec"]()
            source.lfn = file["lfn"]
            # PanDA expects the middle name after the fourth field, where prun puts it.
            spec.lfn = f"panda.um.user.me{source.extractFieldsStr(fields)}.{number}.{file['lfn']}"
            spec.fsize, spec.nEvents = file["written"][number - 1] if number else (0, None)
            spec.GUID = file["lfn"]
            dataset.addFile(spec)
    return datasets


def merge_jobs(refiner: Any, files: list[dict[str, Any]]) -> list[list[str]]:
    """The input files behind each merge job. PanDA's database keeps the unmerged files of each primary dataset apart."""
    by_dataset = {name: list(own) for name, own in groupby(files, lambda file: file["dataset"])}
    samples = [unmerged(refiner, by_dataset[dataset.datasetName]) for dataset in refiner.inMasterDatasetSpec]
    return [[log.GUID for log in inputs[0][1]] for sample in samples for inputs in chunks(refiner.taskSpec, sample, merges=True)]


def jobs(params: dict[str, Any]) -> list[Any]:
    params = dict.fromkeys(REQUIRED.split(), "") | params | {"skipScout": True}
    contents = {item["dataset"]: item.pop("files") for item in params["jobParameters"] if "files" in item}
    # PanDA removes the template's last character even if the last item has no padding. moso keeps it.
    params["jobParameters"].append({"type": "constant", "value": ""})
    refiner = read_task(params)
    if params.get("mergeOutput"):
        return merge_jobs(refiner, *contents.values())
    datasets = [dataset for dataset in refiner.inMasterDatasetSpec + refiner.inSecDatasetSpecList if dataset.type != "random_seed"]
    fill(refiner.taskSpec, params, datasets, contents)
    return [job(refiner, params, *numbered) for numbered in enumerate(chunks(refiner.taskSpec, datasets))]


if __name__ == "__main__":
    json.dump([jobs(params) for params in json.load(sys.stdin)], sys.stdout)
