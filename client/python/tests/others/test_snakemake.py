"""Snakemake's tests for executors, and what they cannot know of moso's."""

import json
import os
import signal
import subprocess
import textwrap

import pytest
import snakemake.common.tests
from observe import ask, assert_has, await_killed, job_in, until
from snakemake_executor_plugin_moso import ExecutorSettings


class TestWorkflows(snakemake.common.tests.TestWorkflowsLocalStorageBase):
    __test__ = True

    def get_executor(self):
        return "moso"

    def get_executor_settings(self):
        return ExecutorSettings(queue="first")


@pytest.fixture
def start(tmp_path):
    """Starts Snakemake on these rules. It writes to the file `said`."""
    started = []
    # A shell's background job ignores Ctrl-C, and so would its children.
    signal.signal(signal.SIGINT, signal.default_int_handler)

    def start(rules, *options, **env):
        (tmp_path / "Snakefile").write_text(textwrap.dedent(rules))
        command = ["snakemake", "--executor", "moso", "--jobs", "4", "--seconds-between-status-checks", "0", *options]
        with open(tmp_path / "said", "w") as said:
            started.append(subprocess.Popen(command, cwd=tmp_path, env={**os.environ, **env}, stdout=said, stderr=said))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()
        print((tmp_path / "said").read_text())


def variables_in(file):
    return dict(entry.split("=", 1) for entry in file.read_text().split("\0") if entry)


def test_needs_and_variables_are_passed_on(start, tmp_path):
    rules = """
        envvars: "TOKEN"
        rule large:
            input: "small"
            output: "large"
            threads: 2
            resources: mem_mb=2000, disk_mb=100, runtime="2h", gpu=2, gpu_model="a100", moso_queue="first"
            shell: "env -0 > {output}"
        rule small:
            output: "small"
            params: lambda wildcards: config["text"]
            resources: mem_mb=5, disk_mb=1, runtime=3
            shell: "TEXT={params:q} env -0 > {output}"
    """
    assert start(rules, "--moso-queue", "second", "--config", "text=a{index}{input}", TOKEN="hush 'now'").wait() == 0
    large, small = variables_in(tmp_path / "large"), variables_in(tmp_path / "small")
    assert_has(large, queue="first", cores=2, memory=1908, disk=96, seconds=7200, gpus=2)
    assert_has(small, queue="second", cores=1, memory=256, disk=1, seconds=180, gpus=0)
    assert "a100" in ask("job", large["MOSO_JOB_ID"])["needs"]["tags"]
    assert (small["TOKEN"], small["TEXT"]) == ("hush 'now'", "a{index}{input}")
    task = ask("task", small["MOSO_TASK_ID"])
    assert "snakejob.small" in json.dumps(task)
    assert "hush" not in json.dumps(task) + small["MOSO_SNAKEMAKE_COMMAND"] + (tmp_path / "said").read_text()


@pytest.mark.parametrize(("group", "retries"), [("", 1), ('group: "all"', 0)])
def test_a_failure_shows_its_output_and_only_snakemake_retries(start, tmp_path, group, retries):
    rules = f"""
        rule fails:
            output: "never"
            {group}
            shell: "echo ran >> runs; echo the answer is $((6 * 7)) >&2; exit 3"
    """
    assert start(rules, "--retries", str(retries)).wait() == 1
    assert "the answer is 42" in (tmp_path / "said").read_text()
    assert (tmp_path / "runs").read_text() == "ran\n" * (1 + retries)


def test_a_workdir_is_entered_once(start, tmp_path):
    assert start('workdir: "inner"\nrule one:\n  output: "out"\n  shell: "pwd > out"').wait() == 0
    assert (tmp_path / "inner/out").read_text() == f"{tmp_path}/inner\n"


def test_ctrl_c_kills_the_jobs(start, tmp_path):
    rules = """
        rule all:
            input: "a.out", "b.out"
        rule hangs:
            output: "{name}.out"
            shell: "echo $MOSO_JOB_ID > {wildcards.name}; sleep 600"
    """
    process = start(rules)
    jobs = [job_in(tmp_path / name) for name in "ab"]
    process.send_signal(signal.SIGINT)
    assert process.wait() != 0
    for job in jobs:
        await_killed(job)


def test_only_guessed_disk_space_is_dropped_and_a_job_that_fits_nowhere_says_so(start, tmp_path):
    rules = """
        rule all:
            input: "guessed", "stated"
        rule guessed:
            output: "guessed"
            shell: "echo $MOSO_JOB_ID > {output}"
        rule stated:
            output: "stated"
            resources: disk_mb=50000
            shell: "true"
    """
    process = start(rules)
    assert ask("job", job_in(tmp_path / "guessed"))["needs"]["disk_mib"] == 0
    until(lambda: "moso: stated waits" in (tmp_path / "said").read_text())
    process.send_signal(signal.SIGINT)
    process.wait()


def test_it_works_without_shared_folders(start, tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    options = ["--shared-fs-usage", "none", "--default-storage-provider", "fs", "--default-storage-prefix", str(store)]
    assert start('rule one:\n  output: "seen"\n  shell: "env -0 > {output}"', *options).wait() == 0
    seen = variables_in(store / "seen")
    assert seen["PWD"] == seen["MOSO_SCRATCH"]


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        (["--jobscript", "Snakefile"], "--precommand"),
        (["--immediate-submit", "--notemp"], "omit it"),
        (["--default-resources", "moso_qeue=first"], "use moso_queue"),
        (["--default-resources", "gpu=many"], "must be a non-negative number"),
        (["--moso-queue", "nowhere"], "cannot submit the job"),
    ],
)
def test_what_cannot_be_done_is_refused(start, tmp_path, options, advice):
    assert start('rule one:\n  output: "out"\n  shell: "touch out"', *options).wait() == 1
    said = (tmp_path / "said").read_text()
    assert advice in said
    assert "Traceback" not in said
