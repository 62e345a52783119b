"""`snakemake --executor moso`: each job, or group of jobs, is a task of the cluster."""

# ruff: noqa: FA102 - this package needs Python 3.11.

import contextlib
import math
import os
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any, Optional

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.jobs import JobExecutorInterface
from snakemake_interface_executor_plugins.settings import (
    CommonSettings,
    ExecutorSettingsBase,
    SharedFSUsage,
)

try:
    import moso
    from moso.options import Options
except ImportError as error:
    raise ImportError(
        "snakemake-executor-plugin-moso needs moso's own wheel: run `pip install ./moso-*.whl`. "
        "The package named moso in the public index is an unrelated project."
    ) from error

# Each job runs Snakemake again, which would be killed for taking more than a small rule asks for. In MiB.
LEAST_MEMORY = 256
# Snakemake's default `disk_mb` for a rule without input. Small workers would never get such a job.
GUESSED_DISK = 50_000
# The command is in this variable, because moso would replace words such as `{index}` in an argument.
COMMAND = "MOSO_SNAKEMAKE_COMMAND"


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    # Snakemake can read neither `str | None` nor annotations that are text.
    queue: Optional[str] = field(  # noqa: UP045, FA100, RUF100
        default=None,
        metadata={"help": "Queue for rules without the resource moso_queue, or patterns such as 'CERN*,BNL'. Default: any queue"},
    )
    here: bool = field(
        default=False,
        metadata={"help": "Run rules with your environment variables, as `moso submit --here` does. MOSO_HERE=1 does the same"},
    )


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=True,
    # They may be secret, and the command is shown to all users of a worker's machine.
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)


def has_guessed_disk(job: Any) -> bool:
    stated = job.rule.resources.get("disk_mb")
    return not job.input and job.resources.get("disk_mb") == GUESSED_DISK and not isinstance(getattr(stated, "raw", stated), int)


def needs(job: JobExecutorInterface, queue: str | None) -> Options:
    # Snakemake has this text for what depends on files that it cannot see yet.
    given = {name: value for name, value in job.resources.items() if value is not None and value != "<TBD>"}
    if unknown := sorted(name for name in given if name.startswith("moso_") and name != "moso_queue"):
        raise WorkflowError(f"{job.name}: unknown resource {unknown[0]}; use moso_queue, mem_mb, disk_mb, runtime or gpu")

    members: list[Any] = list(getattr(job, "jobs", [job]))
    if any(map(has_guessed_disk, members)):
        sizes = [member.resources.get("disk_mb") for member in members if not has_guessed_disk(member)]
        given["disk_mb"] = sum(size for size in sizes if isinstance(size, int))

    def number(name: str, factor: float = 1) -> int | None:
        value = given.get(name, 0)
        if not isinstance(value, (int, float)) or value < 0:
            raise WorkflowError(f"{job.name}: the resource {name} must be a non-negative number, not {value!r}")
        return math.ceil(value * factor) or None

    memory = number("mem_mb", 1e6 / 2**20)
    return {
        "queue": str(given["moso_queue"]) if "moso_queue" in given else queue,
        "cores": max(1, job.threads),
        "memory": memory and max(memory, LEAST_MEMORY),
        "disk": number("disk_mb", 1e6 / 2**20),
        "wall_time": number("runtime", 60),
        "gpus": number("gpu"),
        "tags": [str(given[name]) for name in ("gpu_manufacturer", "gpu_model") if name in given],
        # Snakemake has `--retries`, and removes the outputs and raises the resources in between.
        "max_attempts": 1,
    }


class Executor(RemoteExecutor):
    def __post_init__(self) -> None:
        # By key, and `None` while it is submitted. Snakemake's own list is empty while it asks for their states.
        self.tasks: dict[str, moso.Task | None] = {}
        self.said: set[str] = set()
        settings = self.workflow.remote_execution_settings
        if settings.jobscript is not None:
            raise WorkflowError("moso does not support --jobscript: put its commands into --precommand")
        if settings.immediate_submit:
            raise WorkflowError("moso does not support --immediate-submit: omit it and keep Snakemake running")
        try:
            self.client: moso.Client = moso.Client()
        except moso.Error as error:
            raise WorkflowError(f"moso: {error}") from None
        active = os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX")
        if active and not self.executor_settings.here and not os.environ.get("MOSO_HERE"):
            self.logger.warning(f"moso: rules will use the workers' programs: add --moso-here to use your environment {active}")

    def get_job_exec_prefix(self, job: JobExecutorInterface) -> str:
        return "" if self.shared_folder() else 'cd "$MOSO_SCRATCH"'

    def shared_folder(self) -> str | None:
        shared = self.workflow.storage_settings.shared_fs_usage
        # Not the current one, because each job obeys `workdir:` again.
        return self.workflow.workdir_init if SharedFSUsage.SOURCES in shared or SharedFSUsage.INPUT_OUTPUT in shared else None

    def run_job(self, job: JobExecutorInterface) -> None:
        options, key = needs(job, self.executor_settings.queue), f"snakemake-{uuid.uuid4().hex}"
        env = {**self.envvars(), COMMAND: self.format_job_exec(job)}
        self.tasks[key] = None
        try:
            task = moso.submit(
                f'eval "${COMMAND}"',
                name=self.get_jobname(job),
                key=key,
                here=self.executor_settings.here or None,
                env=env,
                # Without a shared directory, the command itself changes to the job's scratch directory.
                cwd=self.shared_folder() or "/",
                client=self.client,
                **options,
            )
        except (moso.Error, ValueError) as error:
            raise WorkflowError(f"{job.name}: cannot submit the job to moso: {error}") from None
        self.tasks[key] = task
        self.logger.info(f"Job {job.jobid} was submitted as moso task {task.id}.")
        self.report_job_submission(SubmittedJobInfo(job, external_jobid=str(task.id), aux={"key": key, "task": task}))

    async def check_active_jobs(self, active_jobs: list[SubmittedJobInfo]) -> AsyncIterator[SubmittedJobInfo]:
        for info in active_jobs:
            async with self.status_rate_limiter:
                if not self.wait:
                    return
                if not self.has_ended(info):
                    yield info

    def has_ended(self, info: SubmittedJobInfo) -> bool:
        """Reports it to Snakemake, if so."""
        task: moso.Task = info.aux["task"]
        try:
            view = task.view()
            if not view["ended_ms"]:
                self.explain(info, view)
                return False
            failure = None if view["succeeded"] else "\n".join(map(described, task.errors())) or f"it is {view['state']}"
        except moso.NotFound as error:
            failure = str(error)
        except moso.Error as error:
            self.say_once(f"moso: {error}", f"moso: cannot get the status of task {task.id}; will retry: {error}")
            return False
        # Ctrl-C has killed it, which is no error of the rule.
        if self.tasks.pop(info.aux["key"], None) is None:
            return True
        if failure is None:
            self.report_job_success(info)
        else:
            # Not as the message of the report, which Snakemake drops for a group.
            self.logger.error(f"moso task {task.id} for job {info.job.jobid} has failed: {failure}")
            self.report_job_error(info)
        return True

    def explain(self, info: SubmittedJobInfo, view: dict[str, Any]) -> None:
        """Nobody should wait for ever for a worker that the cluster lacks."""
        if all(count["state"] != "running" for count in view["counts"]) and (why := info.aux["task"].explain()):
            self.say_once(info.job.name, f"moso: {info.job.name} waits: {why}")

    def say_once(self, topic: str, text: str) -> None:
        if topic not in self.said:
            self.said.add(topic)
            self.logger.warning(text)

    def cancel_jobs(self, active_jobs: list[SubmittedJobInfo]) -> None:
        tasks, self.tasks = self.tasks, {}
        for key, task in tasks.copy().items():
            try:
                with contextlib.suppress(moso.NotFound):
                    (task or moso.task(key, client=self.client)).kill()
            except moso.Error as error:
                self.logger.error(f"moso: jobs may still be running (see `moso tasks`, then use `moso kill`): {error}")
                return

    def shutdown(self) -> None:
        # After an error of its own, Snakemake ends without cancelling.
        self.cancel_jobs([])
        super().shutdown()


def described(job: dict[str, Any]) -> str:
    output = job["output"].rstrip()
    end = f"\nLast lines of output (see also `moso logs {job['id']}`):\n{output}" if output else ""
    return f"{job['error'] or job['reason']}{end}"
