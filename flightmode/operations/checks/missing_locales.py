"""Finds the locales that the databases use and a database node lacks, and plans to generate them.

A fresh machine has only `C.UTF-8`.  As a standby it would copy a database with another locale, and
then refuse that database's clients after a switchover.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.errors import DatabaseNotMade, HostUnfit
from flightmode.model.cluster.member import NodeKind
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.provision.commands.locale_generation import build_locale_command, find_localedef_recipe
from flightmode.provision.desired.desired_state import FENCE
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.remote.port import RemoteHost

USED: Final = """
SELECT unnest(ARRAY[datcollate, datctype]) FROM pg_database WHERE datallowconn
UNION SELECT substring(one FROM '^lc_(?:monetary|numeric|time)=(.+)')
  FROM pg_db_role_setting, unnest(setconfig) AS one WHERE one ~ '^lc_(monetary|numeric|time)=.'
"""
"""A login skips a stored setting whose locale is missing, and then reads amounts differently."""
MISSING: Final = """while IFS= read -r name; do
    [ -z "$(env LC_ALL="$name" locale 2>&1 >/dev/null)" ] || printf '%s\\n' "$name"
done"""
"""A shell command that prints each locale of its input that the machine can't load."""
SUPPORTED: Final = "cat /usr/share/i18n/SUPPORTED"
_ANSWER_S: Final = 20.0

_Recipes = dict[str, tuple[str, str] | None]


async def check_locales(
    config: Config, name: str, others: Sequence[str], remotes: Mapping[str, RemoteHost], report: Report
) -> None:
    """Refuse a machine that lacks a locale which `plan_locales` can't generate.

    Raises HostUnfit, HostUnreachable.
    """
    found = await _find_missing_locales(config, [name], others, remotes, report)
    if missing := [each for each, recipe in found.get(name, {}).items() if recipe is None]:
        raise HostUnfit(_describe_missing_locale(name, missing), changed_nothing=True)


async def plan_locales(
    config: Config, plans: Sequence[HostPlan], remotes: Mapping[str, RemoteHost], report: Report
) -> list[HostPlan]:
    """Add a step for each missing locale, before PostgreSQL starts.  Raises HostUnreachable."""
    if not (serving := [each.name for each in plans if each.has_database]):
        return [*plans]
    found = await _find_missing_locales(config, [each.name for each in plans], serving, remotes, report)
    result = list[HostPlan]()
    for plan in plans:
        recipes = found.get(plan.name, {})
        if missing := [name for name, recipe in recipes.items() if recipe is None]:
            report(Caution(_describe_missing_locale(plan.name, missing)))
        steps = [
            ProvisionStep(f"generate the locale {name}", build_locale_command(name, *recipe))
            for name, recipe in recipes.items()
            if recipe is not None and f"generate the locale {name}" not in plan.step_titles
        ]
        at = plan.find_start(FENCE) or 0
        result.append(replace(plan, steps=(*plan.steps[:at], *steps, *plan.steps[at:])))
    return result


def _describe_missing_locale(name: str, missing: Sequence[str]) -> str:
    return (
        f"{name} lacks the locale {escape_unprintable(' and '.join(missing))}, which a database uses: "
        "run `apt-get install locales && dpkg-reconfigure locales` there, and select it"
    )


async def _find_missing_locales(
    config: Config, names: Sequence[str], others: Sequence[str], remotes: Mapping[str, RemoteHost], report: Report
) -> dict[str, _Recipes]:
    """Ask one of the `others` for the locales, and for recipes: a fresh machine has none yet."""
    databases = {name for name, node in config.nodes.items() if node.kind is NodeKind.DATABASE}
    if not (asked := [each for each in names if each in databases]):
        return {}
    unknown, why = "It is unknown whether {} has the databases' locales: {}", "no database answers"
    for other in (each for each in others if each in databases):
        try:
            async with asyncio.timeout(_ANSWER_S):
                used = await SuperuserPsql(config, other, remotes[other]).run_script("list the locales", USED)
            break
        except TimeoutError:
            why = f"PostgreSQL on {other} does not answer"
        except DatabaseNotMade as failure:
            why = failure.message
    else:
        report(Caution(unknown.format(" or ".join(asked), escape_unprintable(why))))
        return {}
    found = dict[str, _Recipes]()
    for name in asked:
        ran = await remotes[name].run(MISSING, stdin=used.encode())
        if ran.status != 0:
            report(Caution(unknown.format(name, f"the check ended with status {ran.status} there")))
        if missing := ran.out.splitlines():
            supported = (await remotes[other].run(SUPPORTED)).out
            found[name] = {each: find_localedef_recipe(each, supported) for each in missing}
    return found
