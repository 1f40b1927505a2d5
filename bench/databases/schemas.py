"""Runs generated databases through import, export, undo, restore --table and the major upgrade.

    ./dev bench schemas --schemas 300 --seed 1 --postgres 15 --postgres 18

Afterwards the owner must get the answers that the original gives.  A command may also refuse before
it changes anything, or say that it is done in part and name what differs.  All else is a fault.
"""

import asyncio
import atexit
import math
import random
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from textwrap import indent
from typing import Annotated

import typer

from bench.databases.schema_grammar import Case, generate_case
from bench.databases.schema_moves import NEWEST, try_exports, try_follows, try_imports, try_upgrades
from bench.databases.schema_repairs import try_restores, try_undos
from bench.databases.schema_servers import start_servers
from bench.databases.schema_verdict import Grade, Verdict
from bench.harness import clean_exit
from tests.integration.postgres_server import forget_what_was_made

COMMANDS = {
    "import": try_imports,
    "follow": try_follows,
    "export": try_exports,
    "undo": try_undos,
    "restore": try_restores,
    "upgrade": try_upgrades,
}
_BATCH = 10
_LEAST_EQUAL = 0.5
"""The share of cases that each command must get right.  Refusing everything does not pass."""
_ENOUGH = 20
"""Fewer cases say nothing about that share."""
_SHOWN = 6


def list_commands(major: int) -> list[str]:
    """The newest version can't be upgraded."""
    return [each for each in COMMANDS if each != "upgrade" or major < NEWEST]


async def check_batch(major: int, commands: Sequence[str], cases: Sequence[Case]) -> list[Verdict]:
    """Run cases through commands, on servers of their own."""
    shares = {name: cases for name in COMMANDS if name in commands}
    if "import" in shares and "follow" in shares:
        # These take the most time, and a followed import begins with the same copy.
        shares["import"] = [each for each in cases if each.seed % 2]
        shares["follow"] = [each for each in cases if not each.seed % 2]
    async with start_servers(major) as servers:
        return [x for name, share in shares.items() async for x in COMMANDS[name](servers, share)]


def _run_batch(major: int, commands: Sequence[str], until_s: float, cases: Sequence[Case]) -> list[Verdict]:
    return asyncio.run(check_batch(major, commands, cases)) if time.monotonic() < until_s else []


def _clean_up_at_exit() -> None:
    atexit.register(forget_what_was_made)


def describe_case(case: Case, command: str) -> list[str]:
    """Return the SQL that builds the database, and what then happens to it."""
    settings = (each.format(database="shop", owner=case.owner) for each in case.settings.values())
    events = {
        "follow": [*case.writes, case.migration],
        "undo": [case.mistake, *case.later],
        "restore": [case.loss],
    }
    statements = [
        f"CREATE DATABASE shop OWNER {case.owner} TEMPLATE template0 {case.locale}",
        *(f"CREATE EXTENSION {each} SCHEMA {case.extension_schema}" for each in case.extensions),
        *settings,
        *case.statements,
    ]
    then = [f"{each};" for each in events.get(command, ()) if each]
    return [*(f"{each};" for each in statements), *(["-- then", *then] if then else [])]


def _print_verdict(verdict: Verdict, case: Case, major: int) -> None:
    print(f"\n{verdict.command}, seed {verdict.seed}, {major}: {verdict.grade} {verdict.kind}")
    for line in verdict.details[:_SHOWN]:
        print(indent(line, "  "))
    if verdict.grade is Grade.FAULT:
        options = f"--seed {case.seed} --postgres {major} --command {verdict.command}"
        print(f"  ./dev bench schemas --schemas 1 {options} --traits {','.join(case.traits)},")
        for line in describe_case(case, verdict.command):
            print(indent(line, "    "))


def _print_counts(major: int, verdicts: Sequence[Verdict]) -> bool:
    """Print a row for each command.  Return whether all have passed."""
    print(f"\n{f'PostgreSQL {major}':14}" + "".join(f"{each:>9}" for each in Grade))
    has_passed = bool(verdicts)
    for command in dict.fromkeys(each.command for each in verdicts):
        own = [each for each in verdicts if each.command == command]
        grades = Counter(each.grade for each in own)
        print(f"{command:14}" + "".join(f"{grades[each]:9}" for each in Grade))
        for kind, count in Counter(each.kind for each in own if each.kind).most_common():
            print(f"  {count:4} {kind}")
        if len(own) >= _ENOUGH and grades[Grade.EQUAL] < _LEAST_EQUAL * len(own):
            print("  fewer than half are equal")
            has_passed = False
        has_passed &= not grades[Grade.FAULT]
    print(f"{len({each.seed for each in verdicts})} schemas")
    return has_passed


def main(
    schemas: Annotated[int, typer.Option(min=1)] = 300,
    seed: Annotated[int | None, typer.Option(min=0, help="The first. Random by default.")] = None,
    postgres: Annotated[list[int] | None, typer.Option(min=15, max=NEWEST)] = None,
    command: Annotated[list[str] | None, typer.Option(help=", ".join(COMMANDS))] = None,
    traits: Annotated[str | None, typer.Option(help="Leave out all other traits.")] = None,
    jobs: Annotated[int, typer.Option(min=1, help="Batches at once.")] = 3,
    minutes: Annotated[float, typer.Option(min=1, help="Then begin no more batches.")] = math.inf,
    *,
    verbose: Annotated[bool, typer.Option(help="Also show refusals and partial results.")] = False,
) -> None:
    """Whether the owner gets the original's answers after each command."""
    if unknown := set(command or ()) - set(COMMANDS):
        raise typer.BadParameter(f"{min(unknown)} is not one of {', '.join(COMMANDS)}")
    first = random.randrange(10**6) if seed is None else seed
    only = None if traits is None else traits.split(",")
    print(f"seeds {first} to {first + schemas - 1}", flush=True)
    began_s, passed = time.monotonic(), []
    for major in postgres or [15]:
        cases = {at: generate_case(at, major, only) for at in range(first, first + schemas)}
        every = list(cases.values())
        batches = [every[at : at + _BATCH] for at in range(0, schemas, _BATCH)]
        commands = [each for each in list_commands(major) if each in (command or COMMANDS)]
        verdicts, until_s = list[Verdict](), time.monotonic() + 60 * minutes
        # A forked worker would not run what is registered with `atexit`.
        with ProcessPoolExecutor(jobs, get_context("spawn"), _clean_up_at_exit) as pool:
            for batch in pool.map(partial(_run_batch, major, commands, until_s), batches):
                verdicts += batch
                for each in batch:
                    if each.grade is Grade.FAULT or (verbose and each.details):
                        _print_verdict(each, cases[each.seed], major)
                print(end="", flush=True)
        passed.append(_print_counts(major, verdicts))
    print(f"\nit took {time.monotonic() - began_s:.0f} s")
    if not all(passed):
        raise SystemExit(1)


if __name__ == "__main__":
    clean_exit.run(main)
