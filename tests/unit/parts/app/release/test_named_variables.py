"""An error that names a variable of flightmode.toml leads to its line, and the remedy comes last."""

import pytest

from flightmode.errors import MigrationFailed, ReleaseMisconfigured, ReleaseUnhealthy
from flightmode.parts.app.release.check.rules.named_variables import advise_on_named_variables
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Site

ENVIRONMENT = {
    "SHOP_DATABASE_SERVER": "{database.host}",
    "SHOP_URL": "https://shop.test",
    "SITE_NAME": "Hats",
    "DEBUG": "0",
    "DJANGO_SETTINGS_MODULE": "shop.settings",
}
TEXT = WITH_ENTRY + '[app.environment]\nSHOP_DATABASE_SERVER = "{database.host}"\n'
ERROR = "ValidationError: 1 validation error for Settings\nDATABASE_SERVER\n  invalid or missing URL scheme"
TRACEBACK = 'Traceback (most recent call last):\n  File "manage.py", line 3\n    load("DJANGO_SETTINGS_MODULE")\n'
LINE = 'SHOP_DATABASE_SERVER = "{database.host}" in [app.environment]'


@pytest.mark.parametrize(
    ("output", "names"),
    [
        (TRACEBACK + ERROR, ["SHOP_DATABASE_SERVER"]),
        ("ValueError: SHOP_URL must end with a slash", ["SHOP_URL"]),
        ("2 validation errors for Settings\nurl\n  bad\ndebug\n  bad", ["SHOP_URL", "DEBUG"]),
        ("1 validation error for Settings database_server Input should be a valid URL", ["SHOP_DATABASE_SERVER"]),
        (f'SITE_NAME is Hats\n{TRACEBACK}ProgrammingError: column "site_name" does not exist', []),
        ("DEBUG no OTHER_DATABASE_SERVER for $SITE_NAME", []),
    ],
)
def test_only_a_variable_that_the_error_names_is_shown(output: str, names: list[str]) -> None:
    lines = advise_on_named_variables(output, ENVIRONMENT)
    assert [line.split()[1] for line in lines if line.startswith("Check")] == names
    assert ("{database.url}" in "".join(lines)) == ("SHOP_DATABASE_SERVER" in names)


async def test_a_first_deploy_that_does_not_load_for_a_variable_is_not_migrated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = Site(monkeypatch, TEXT)
    site.facts = {"load_error": ERROR.replace("\n", " ")}
    with pytest.raises(ReleaseMisconfigured) as raised:
        await site.deploy("a")
    assert (site.story, LINE in raised.value.message) == ("build ams, build fra", True)


async def test_a_load_that_lacks_a_table_is_migrated_whatever_it_names(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch, TEXT)
    site.facts = {"load_error": 'relation "hats" does not exist on DATABASE_SERVER'}
    await site.deploy("a")
    assert site.releases == ["a", "a"]


@pytest.mark.parametrize("facts", [{}, {"load_error": ERROR.replace("\n", " "), "is_exact": False}])
async def test_a_failed_migration_ends_with_the_line_and_the_offered_values(
    monkeypatch: pytest.MonkeyPatch, facts: dict[str, object]
) -> None:
    site = Site(monkeypatch, TEXT)
    site.facts = facts
    site.broken = {"migrate"}
    site.migration_error = TRACEBACK + ERROR
    with pytest.raises(MigrationFailed) as raised:
        await site.deploy("a")
    *_, line, offered = raised.value.message.splitlines()
    assert (LINE in line, "{database.url}" in offered, raised.value.message.count(LINE)) == (True, True, 1)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("broken", "error"), [("migrate", MigrationFailed), ("b", ReleaseUnhealthy)])
async def test_a_failed_step_ends_with_the_remedy_of_a_warning_about_the_load(
    site: Site, broken: str, error: type[Exception]
) -> None:
    site.facts = {"missing": ["MAIL_KEY"], "is_debug": True}
    site.broken = {broken}
    with pytest.raises(error, match=r"MAIL_KEY=<its value>\Z") as raised:
        await site.deploy("b")
    assert "DEBUG" not in str(raised.value)
