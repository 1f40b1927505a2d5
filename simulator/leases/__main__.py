"""`python -m simulator.leases`: runs a worker that must run once through many faults."""

import argparse
import sys

from simulator.leases.stories import STORIES, play_story


def main() -> int:
    """Return the exit status: 1 if a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m simulator.leases", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="how often to run each story")
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    options, status = parser.parse_args(), 0
    for story in STORIES:
        seeds = range(options.first, options.first + options.seeds)
        broken = {seed: found for seed in seeds if (found := play_story(story, seed))}
        for seed, found in broken.items():
            print(f"{story.__name__}, seed {seed}: {'; '.join(found)}")
        print(f"{story.__name__}: {len(broken)} of {options.seeds} runs broke a promise")
        status |= bool(broken)
    return status


if __name__ == "__main__":
    sys.exit(main())
