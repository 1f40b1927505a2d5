"""The manual's workflow for deploying from CI, judged by actionlint."""

import re
from pathlib import Path

import pytest
import yaml

from flightmode.cli.verbs import VERBS
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE
from tests.contract.actionlint import lint

ROOT = Path(__file__).parents[2]
(WORKFLOW,) = re.findall(r"(?s)```yaml\n(.*?)```", (ROOT / "docs/how-to/deploy-from-ci.md").read_text())


@pytest.mark.slow
def test_actionlint_accepts_the_workflow_and_finds_a_planted_mistake() -> None:
    # actionlint 1.7.12 is older than the key `queue`.
    without_queue = re.sub(r"(?m)^  queue: .*\n", "", WORKFLOW)
    assert lint(without_queue) == (0, "")
    assert 'property "comand' in lint(without_queue.replace("inputs.command", "inputs.comand"))[1]


def test_a_push_does_not_cancel_a_waiting_rollback() -> None:
    assert yaml.safe_load(WORKFLOW)["concurrency"] == {"group": "production", "queue": "max"}


def test_each_command_exists_and_gets_the_secret() -> None:
    verbs = re.findall(rf"{SECRET_VARIABLE}: .*\n +run: flightmode (\w+)", WORKFLOW)
    assert verbs == ["deploy", "rollback", "status"]
    assert set(verbs) <= set(VERBS)
