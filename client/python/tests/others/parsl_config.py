"""The configuration for Parsl's own tests."""

from moso.parsl_executor import MosoExecutor
from parsl import Config


def fresh_config() -> Config:
    return Config(executors=[MosoExecutor(queue="first")])
