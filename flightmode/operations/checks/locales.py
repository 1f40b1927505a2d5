"""Checks that a new database node has the locales of the databases, before anything is changed.

A fresh machine has only `C.UTF-8`.  As a standby it would copy a database with another locale, and
then refuse that database's clients after a switchover.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from flightmode.config import Config
from flightmode.errors import DatabaseNotMade, HostUnfit
from flightmode.model.member import NodeKind
from flightmode.model.printable import printable
from flightmode.operations.clients.psql import Superuser
from flightmode.operations.local.progress import Caution, Report
from flightmode.remote.port import Remote

USED: Final = (
    "SELECT DISTINCT unnest(ARRAY[datcollate, datctype]) FROM pg_database WHERE datallowconn"
)
MISSING: Final = """while IFS= read -r name; do
    [ -z "$(env LC_ALL="$name" locale 2>&1 >/dev/null)" ] || printf '%s\\n' "$name"
done"""
"""A shell command that prints each locale of its input that the machine can't load."""


async def check_locales(
    config: Config, name: str, others: Sequence[str], remotes: Mapping[str, Remote], report: Report
) -> None:
    """Ask one of the `others` for the locales.  Raises HostUnfit, HostUnreachable."""
    if config.nodes[name].kind is not NodeKind.DATABASE:
        return
    unknown, why = f"It is unknown whether {name} has the databases' locales", "no database answers"
    for other in (each for each in others if config.nodes[each].kind is NodeKind.DATABASE):
        try:
            used = await Superuser(config, other, remotes[other]).run("list the locales", USED)
            break
        except DatabaseNotMade as failure:
            why = failure.message
    else:
        report(Caution(f"{unknown}: {printable(why)}"))
        return
    ran = await remotes[name].run(MISSING, stdin=used.encode())
    if ran.status != 0:
        report(Caution(f"{unknown}: the check ended with status {ran.status} there"))
    if missing := ran.out.splitlines():
        raise HostUnfit(
            f"nothing was changed:\n  {name} lacks the locale {printable(' and '.join(missing))}, "
            "which a database uses: run `apt-get install locales && dpkg-reconfigure locales` "
            "there, and select it"
        )
