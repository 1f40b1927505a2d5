"""Tests the causes that are read from the output of builds and migrations."""

import pytest

from flightmode.parts.app.project.rules.build_failures import explain_build, explain_migration
from tests.unit.parts.app.project.failures_setup import TOO_OLD

TRACEBACK = 'Traceback (most recent call last):\n  File "{}", line 1, in run\n    go()\n'
ERROR = 'django.db.utils.ProgrammingError: column "a" does not exist'
PATHS = ["a/migrations/0002_x.py", "shop/migrations/0002_x.py", "db/versions/9c0a_add_hats.py"]


@pytest.mark.parametrize(
    ("output", "cause", "remedy"),
    [
        (f"{TOO_OLD}\nthe packages fit Python 3.14, but not 3.11", "fit Python 3.14", ".python-version"),
        ("Exception: you need a C compiler to build uWSGI", "compiler gcc", "build-essential"),
        ("error: command 'x86_64-linux-gnu-gcc' failed: No such file", "gcc", "build-essential"),
        ("a.h:3:10: fatal error: libpq-fe.h: No such file", "header libpq-fe.h", "libpq-dev"),
        ("bash: line 1: npm: command not found", "program npm", "[app.frontend]"),
        ("Because there is no version of hats==9 and you", "has no hats==9", "Correct"),
    ],
)
def test_a_failed_build_gets_its_cause_and_a_remedy(output: str, cause: str, remedy: str) -> None:
    why = explain_build(f"Resolved 3 packages\n{output}\nhint: more words", "requirements.txt")
    assert cause in why.cause
    assert remedy in why.remedy
    assert "deploy" not in why.hint


def test_the_migration_that_has_failed_is_named() -> None:
    django = "  Applying shop.0001_a... OK\n  Applying shop.0002_x..."
    why = explain_migration(f"{django}{TRACEBACK.format('base.py')}{ERROR}\nLINE 1: a", PATHS)
    assert (why.cause, why.hint) == (f"shop.0002_x: {ERROR}", f"sensible-editor {PATHS[1]}")
    alembic = "INFO  [alembic.runtime.migration] Running upgrade e241 -> 9c0a, Add hats\n"
    trace = TRACEBACK.format("alembic/runtime/migration.py")
    why = explain_migration(alembic + trace + ERROR, PATHS)
    assert (why.cause, why.hint) == (f"9c0a, Add hats: {ERROR}", f"sensible-editor {PATHS[2]}")
    for finished in (f"{django} OK\n", f"{django}3 rows\n OK\n", alembic):
        assert explain_migration(finished + TRACEBACK.format("fill.py") + ERROR, PATHS).cause == ERROR


def test_an_index_that_was_not_reached_is_not_said_to_lack_the_package() -> None:
    output = (
        "WARNING: Retrying (Retry(total=0, connect=None)) after connection broken by "
        "'NewConnectionError('refused')': /simple/flask/\n"
        "ERROR: No matching distribution found for flask\n"
    )
    cause = explain_build(output, "requirements.txt").cause
    assert cause == "the package index was not read for flask: NewConnectionError"


@pytest.mark.parametrize(
    ("later", "is_the_cause"),
    [
        ("", True),
        ("Command 'pkg-config --exists a' returned non-zero exit status 127.\n" + ERROR, True),
        ("OSError: pkg-config is needed", True),
        (ERROR, False),
        ("ERROR: No matching distribution found for flask", False),
        ("compiling a\ncompiling b\nlinking\ncopying\nKilled", False),
    ],
)
def test_a_missing_program_is_the_cause_only_if_the_step_has_failed_for_it(later: str, is_the_cause: bool) -> None:
    output = "sh: 1: lsb_release: not found\nERROR: trying another way\n"
    output += f"sh: 1: pkg-config: not found\n{later}"
    for why in (explain_build(output, "requirements.txt"), explain_migration(output, PATHS)):
        assert ("lacks the program pkg-config" in why.cause) is is_the_cause
        assert "lsb_release" not in why.cause
