"""An empty secrets file never erases the secrets on a machine."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.model.app import app_paths
from flightmode.model.app.uploads import BUCKET_VARIABLE
from flightmode.parts.app.deploy.provision.facts import SCRIPT, parse_app_facts
from flightmode.parts.app.machines.provision.environment import render_environment_file
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import plan_host_steps
from tests.unit.provision.app_plan_setup import PLAIN, has
from tests.unit.provision.plan_setup import BUNDLE, NOW_S, RELEASE

WITH_FILE = f'{PLAIN}secrets_file = "app.env"\n'
OURS = {"PORT": "8000", "DATABASE_URL": "postgresql://"}


@pytest.mark.parametrize(
    ("text", "installed", "wanted", "is_refused"),
    [
        (WITH_FILE, {"SECRET_KEY"}, {}, True),
        (WITH_FILE, {"SECRET_KEY", "MAIL_URL"}, {"SECRET_KEY": "x"}, False),
        (WITH_FILE, {"CACHE_URL"}, {}, False),
        (f'{WITH_FILE}environment.MODE = "x"\n', {"MODE"}, {"MODE": "x"}, False),
        (PLAIN, {"SECRET_KEY"}, {}, False),
        (
            f'{WITH_FILE}[uploads]\nbucket = "files"\nendpoint = "s3.test"',
            {"SECRET_KEY"},
            {BUCKET_VARIABLE: "files"},
            True,
        ),
    ],
    ids=["empty file", "one removed", "never had any", "no secret", "no file named", "only a bucket"],
)
def test_only_an_empty_file_in_the_place_of_secrets_is_refused(
    text: str, installed: set[str], wanted: dict[str, str], is_refused: bool
) -> None:
    config = parse_config(text)
    host = build_desired_host(config, "web", replace(BUNDLE, environment=OURS | wanted))
    facts = has(text)
    facts = replace(facts, app=replace(facts.app, variables=frozenset({*OURS, *installed})))
    plan = plan_host_steps(config, host, facts, RELEASE, NOW_S)
    assert ["would lose all of the application's secrets (SECRET_KEY)" in line for line in plan.unfit] == (
        [True] if is_refused else []
    )


def test_an_application_without_secrets_may_remove_a_variable_from_its_toml() -> None:
    config = parse_config(WITH_FILE)
    host = build_desired_host(config, "web", replace(BUNDLE, environment=OURS))
    facts = has(WITH_FILE)
    app = replace(facts.app, variables=frozenset({*OURS, "MODE"}))
    facts = replace(facts, app=app, toml=f'{WITH_FILE}environment.MODE = "x"\n'.encode())
    assert not plan_host_steps(config, host, facts, RELEASE, NOW_S).unfit


def test_a_host_reports_the_names_of_its_variables_and_no_part_of_a_value(tmp_path: Path) -> None:
    variables = {"KEY": "line\nc2VjcmV0=", "QUOTES": 'a"\nb="c', "SLASH": "a\\", "_LAST": ""}
    path = tmp_path / "environment"
    path.write_bytes(render_environment_file(variables))
    script = SCRIPT.replace(app_paths.ENVIRONMENT, str(path))
    answer = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False).stdout
    assert parse_app_facts(answer).variables == variables.keys()
