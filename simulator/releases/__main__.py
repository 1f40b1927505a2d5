"""`python -m simulator.releases`: counts the needless trials, the good releases that went, and the bad that stayed."""

import argparse

import flightmode
from flightmode.model.app.release_watch import WATCH_S, Symptom
from simulator.fast_dataclasses import thaw
from simulator.releases.noise import BAD, Trouble
from simulator.releases.run import Case, Run, is_right_end
from simulator.releases.watched_run import WatchedRun


def _print_line(title: str, trials: int, seeds: range, wrong: list[int], times_s: list[float]) -> None:
    gone = f"; gone after {sorted(times_s)[len(times_s) // 2]:.0f} s, at most {max(times_s):.0f} s" if times_s else ""
    print(f"{title}: {trials} trials in {len(seeds)} runs; wrong end with the seeds {wrong}{gone}", flush=True)


def _play_errors(seeds: range, watch_s: float) -> None:
    for case in Case:
        outcomes = {seed: Run(case, seed).play(watch_s) for seed in seeds}
        wrong = [seed for seed, outcome in outcomes.items() if not is_right_end(case, outcome)]
        times_s = [outcome.harm_s for outcome in outcomes.values() if not outcome.has_stayed]
        _print_line(case, sum(outcome.had_trial for outcome in outcomes.values()), seeds, wrong, times_s)


def _play_slowness_and_tasks(seeds: range, watch_s: float) -> None:
    for trouble in Trouble:
        outcomes = {seed: WatchedRun(trouble, seed).play(watch_s) for seed in seeds}
        wrong = [seed for seed, outcome in outcomes.items() if (outcome.gone_s is None) == (trouble in BAD)]
        times_s = [outcome.gone_s for outcome in outcomes.values() if outcome.gone_s is not None]
        trials = [symptom for outcome in outcomes.values() for symptom in outcome.trials]
        title = f"{trouble} ({trials.count(Symptom.FAILED_TASKS)} trials for tasks)"
        _print_line(title, len(trials), seeds, wrong, times_s)


def main() -> None:
    """Print a line for each case."""
    subjects = {"errors": _play_errors, "slowness-and-tasks": _play_slowness_and_tasks}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=subjects)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--watch-s", type=float, default=WATCH_S)
    arguments = parser.parse_args()
    thaw(flightmode)
    for name, play in subjects.items():
        if arguments.only in (None, name):
            play(range(arguments.first_seed, arguments.first_seed + arguments.seeds), arguments.watch_s)


if __name__ == "__main__":
    main()
