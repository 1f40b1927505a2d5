"""`python -m tests.integration.proxy.alike`: many random sessions, or one with its answers.

It needs PYTHONPATH=.:bench, and FLIGHTMODE_SERVE or cargo.
"""

import argparse
import sys
import time

import psycopg

from tests.integration.proxy.alike.chance import session
from tests.integration.proxy.alike.playing import Scene, scene
from tests.integration.proxy.alike.shrinking import smaller


def main() -> int:
    """Play the sessions.  Return 1 if the proxy answered one differently than PostgreSQL."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="how many sessions to play")
    parser.add_argument("--from", type=int, default=1, dest="begin", help="the first seed")
    parser.add_argument("--seconds", type=int, default=86400, help="stop after so long")
    parser.add_argument("--most", type=int, default=1, help="stop after so many that failed")
    options = parser.parse_args()
    began_s, found = time.monotonic(), 0
    with scene() as made:
        for seed in range(options.begin, options.begin + options.seeds):
            if told := told_of(made, seed):
                print(told, flush=True)
                found += 1
            if found >= options.most or time.monotonic() - began_s > options.seconds:
                break
        played = seed - options.begin + 1
    took_s = time.monotonic() - began_s
    print(f"{played} sessions, {found} answered differently, {made.voids} void: {took_s:.0f} s")
    return int(found > 0)


def told_of(made: Scene, seed: int) -> str:
    """Play the seed's session.  Describe its shrunk form and the difference, or return ""."""
    played = session(seed)
    try:
        if made.play(played) is None:
            return ""
    except psycopg.OperationalError:
        return f"seed {seed - 1} or {seed}: PostgreSQL itself died of it"
    small = smaller(played, lambda each: made.play(each, patience_s=0.5) is not None)
    return f"seed {seed}: {small}\n{made.play(small)}"


if __name__ == "__main__":
    sys.exit(main())
