"""`python -m simulator.migrations`: deploys migrations under customers' load, through many faults."""

import argparse
import sys
from collections import Counter

from simulator.migrations.stories import STORIES, play_story


def main() -> int:
    """Return the exit status: 1 if a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m simulator.migrations", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="how often to run each story")
    parser.add_argument("--from", type=int, default=1, dest="first", help="the first seed")
    options = parser.parse_args()
    status = 0
    for story in STORIES:
        runs = {seed: play_story(story, seed) for seed in range(options.first, options.first + options.seeds)}
        broken = {seed: run.broken for seed, run in runs.items() if run.broken}
        for seed, found in broken.items():
            print(f"{story.__name__}, seed {seed}: {'; '.join(found)}")
        print(f"{story.__name__}: {len(broken)} of {options.seeds} runs broke a promise")
        endings = Counter(run.ending for run in runs.values())
        print("  " + ", ".join(f"{ending}: {count}" for ending, count in sorted(endings.items())))
        for figure in runs[options.first].longest_s:
            print(f"  longest {figure}: {max(run.longest_s[figure] for run in runs.values()):.2f} s", flush=True)
        status |= bool(broken)
    return status


if __name__ == "__main__":
    sys.exit(main())
