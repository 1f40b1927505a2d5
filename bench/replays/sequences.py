"""Sends generated protocol messages through the proxy, and lets a direct connection judge.

    ./dev bench sequences [--sequences 100000] [--seed 1] [--postgres 15|18]

A sequence is what one client sends before it waits for the answers.  Each seed makes a session of
about fifty sequences, whose clients share one or two server connections.  It fails if an answer or
a stored row differs.
"""

import time
from itertools import count
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.replays.replay_pair import find_programs
from tests.integration.proxy.alike.chance import session
from tests.integration.proxy.alike.playing import scene
from tests.integration.proxy.alike.shrinking import describe_fault


def main(
    *,
    sequences: Annotated[int, typer.Option(min=1, help="The last session is played to its end.")] = 100_000,
    seed: Annotated[int, typer.Option(help="The seed of the first session.")] = 1,
    postgres: Annotated[int, typer.Option(min=15, max=18)] = 15,
    most_faults: Annotated[int, typer.Option(min=1, help="Stop after so many.")] = 1,
    patience_s: Annotated[float, typer.Option(help="An answer that takes longer is a fault.")] = 10.0,
    shrink_s: Annotated[float, typer.Option(help="The time for making a fault's session short.")] = 30.0,
) -> None:
    """Whether the proxy answers and stores what a direct connection does."""
    began_s, faults = time.monotonic(), 0
    with scene(find_programs(postgres)) as made:
        for each in count(seed):
            played = session(each)
            if parted := made.play(played, patience_s):
                faults += 1
                print(f"seed {each}: {parted.who} {parted.wrong}")
                print(f"repeat: ./dev bench sequences --postgres {postgres} --seed {each} --sequences 1", flush=True)
                print(describe_fault(made, played, parted, shrink_s), end="\n\n", flush=True)
            if faults >= most_faults or made.counts["sequences"] >= sequences:
                break
        print(", ".join(f"{number} {what}" for what, number in made.counts.most_common()))
        library = "with" if made.link.has_seen_library else "WITHOUT"
    print(f"{faults} faults in {time.monotonic() - began_s:.0f} s, {library} the server library")
    raise typer.Exit(int(faults > 0))


if __name__ == "__main__":
    clean_exit.run(main)
