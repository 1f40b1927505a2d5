"""Crashes a primary at random points of transactions, and checks what every client was told.

    ./dev bench replay [--crashes 1000] [--postgres 15|18|19] [--seed N]

The servers and the proxy are real.  The bench does the agents' work: it promotes, restarts and
tells the proxy.  The seed fixes the crashes and the statements, but not the timing.
It fails if a client was told something false, or if no transaction was hit.
"""

import random
import time
from collections import Counter
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.replays.replay_checker import Told, check
from bench.replays.replay_mixes import DJANGO, PROTOCOLS, SCHEMA, Customer, contents
from bench.replays.replay_pair import KINDS, running_pair
from bench.replays.replay_run import Run, print_counts, run, share

CLIENTS = (DJANGO, DJANGO, *PROTOCOLS, *PROTOCOLS)
MOST_SHOWN = 20


def main(
    crashes: Annotated[int, typer.Option(min=1)] = 1000,
    postgres: Annotated[int, typer.Option(min=15, max=19)] = 15,
    replay: Annotated[str, typer.Option(help="`strict`, `outcome` or `off`.")] = "strict",
    seed: Annotated[int | None, typer.Option(help="Random by default.")] = None,
) -> None:
    """What clients notice of crashes, and whether they are told the truth."""
    seed = random.randrange(10**6) if seed is None else seed
    print(f"PostgreSQL {postgres}, seed {seed}", flush=True)
    began_s = time.monotonic()
    with running_pair(postgres, replay, list(PROTOCOLS), SCHEMA) as pair:
        clients = [Customer(pair.proxy.port, mix, at, seed) for at, mix in enumerate(CLIENTS)]
        done = run(pair, clients, KINDS, crashes, seed)
        rows, balances = contents(pair)
        reasons = pair.show_replay() if pair.proxy.pids else Counter()
    faults = done.faults + check([each.view for each in done.attempts], rows, balances)
    print(f"{len(done.crashes)} crashes in {time.monotonic() - began_s:.0f} s")
    print_counts(Counter(crash.kind.name for crash in done.crashes))
    _print_shares(done)
    print("SHOW REPLAY:")
    print_counts(reasons)
    print(f"checked: {len(done.attempts)} transactions, {len(rows)} rows")
    print(f"faults: {len(faults)}")
    for fault in faults[:MOST_SHOWN]:
        print(f"  {fault.kind}: {fault.detail}")
    if faults:
        raise SystemExit(1)
    if not rows or not done.under_way():
        raise SystemExit("the checker saw nothing: no row was stored, or no transaction was hit")


def _print_shares(done: Run) -> None:
    hit = done.under_way()
    for mix in PROTOCOLS:
        ours = [each for each in hit if each.mix == mix]
        print(f"{mix}: {share(ours)}")
        print_counts(Counter(f"{each.what}: {each.error.splitlines()[0]}" for each in ours if each.error))
    doubts = done.doubts()
    resolved = sum(each.view.told is not Told.UNKNOWN for each in doubts)
    print(f"commits in doubt: {len(doubts)}, resolved: {resolved}")


if __name__ == "__main__":
    clean_exit.run(main)
