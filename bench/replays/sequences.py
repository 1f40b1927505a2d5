"""Sends generated protocol messages through the proxy, and lets a direct connection judge.

    ./dev bench sequences [--sequences 100000] [--seed 1] [--postgres 15|18|19] [--migrations]

A sequence is what one client sends before it waits for the answers.  Each seed makes a session of
about fifty sequences, whose clients share one or two server connections.  It fails if an answer or
a stored row differs.  With `--migrations`, the sessions change the schema between their requests.
"""

import time
from itertools import count
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.replays.replay_pair import find_programs
from tests.integration.proxy.alike.chance import session
from tests.integration.proxy.alike.migrating import describe_migration_fault, migration_session, play_migrations
from tests.integration.proxy.alike.playing import Scene, scene
from tests.integration.proxy.alike.shrinking import describe_fault


def main(
    *,
    sequences: Annotated[int, typer.Option(min=1, help="The last session is played to its end.")] = 100_000,
    seed: Annotated[int, typer.Option(help="The seed of the first session.")] = 1,
    postgres: Annotated[int, typer.Option(min=15, max=19)] = 15,
    most_faults: Annotated[int, typer.Option(min=1, help="Stop after so many.")] = 1,
    patience_s: Annotated[float, typer.Option(help="An answer that takes longer is a fault.")] = 10.0,
    shrink_s: Annotated[float, typer.Option(help="The time for making a fault's session short.")] = 30.0,
    migrations: Annotated[bool, typer.Option(help="Play sessions that change the schema.")] = False,
) -> None:
    """Whether the proxy answers and stores what a direct connection does."""
    began_s, faults = time.monotonic(), 0
    with scene(find_programs(postgres)) as made:
        for each in count(seed):
            repeat = f"./dev bench sequences --postgres {postgres} --seed {each} --sequences 1"
            if migrations:
                faults += _play_migrations(made, each, f"{repeat} --migrations", patience_s, shrink_s)
            else:
                faults += _play_messages(made, each, repeat, patience_s, shrink_s)
            if faults >= most_faults or made.counts["sequences"] >= sequences:
                break
        print(", ".join(f"{number} {what}" for what, number in made.counts.most_common()))
        library = "with" if made.link.has_seen_library else "WITHOUT"
    print(f"{faults} faults in {time.monotonic() - began_s:.0f} s, {library} the server library")
    raise typer.Exit(int(faults > 0))


def _play_messages(made: Scene, seed: int, repeat: str, patience_s: float, shrink_s: float) -> bool:
    """Play one session.  Print its fault, and return whether it has one."""
    played = session(seed)
    if parted := made.play(played, patience_s):
        print(f"seed {seed}: {parted.who} {parted.wrong}\nrepeat: {repeat}", flush=True)
        print(describe_fault(made, played, parted, shrink_s), end="\n\n", flush=True)
    return parted is not None


def _play_migrations(made: Scene, seed: int, repeat: str, patience_s: float, shrink_s: float) -> bool:
    """Play one session with migrations.  Print its fault, and return whether it has one."""
    played = migration_session(seed)
    if parted := play_migrations(made, played, patience_s):
        print(f"seed {seed} ({played.subject}): {parted.who} {parted.wrong}\nrepeat: {repeat}", flush=True)
        print(describe_migration_fault(made, played, parted, shrink_s), end="\n\n", flush=True)
    return parted is not None


if __name__ == "__main__":
    clean_exit.run(main)
