"""`python -m simulator reseed`: finds planted bugs again after the code's timing has changed.

A plan finds its bug by a narrow margin, and one earlier observation shifts everything after it.
Such a plan keeps its faults,
and is tried with one seed after the other on copies that have its bugs.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from simulator import mutants, regression_plans
from simulator.planted import Mutant
from simulator.run import Plan, plan_of, run

_SLOW = "-"
"""In place of a plan's file: the plan that each seed stands for, without the fast path."""
_SEEDS = 300


def main() -> int:
    """1 when something has to be done by hand: a plan to be found, or a seed to be written down."""
    lost = mutants.survivors(mutants.ALL, known=True)
    plans = sorted({mutants.BY_KEPT.get(mutant.name, "") for mutant in lost} - {""})
    with ThreadPoolExecutor(os.cpu_count() or 1) as pool:
        left = [name for name, seed in zip(plans, pool.map(_reseed, plans), strict=True) if not seed]
        slow = [mutant for mutant in lost if mutant.name not in mutants.BY_KEPT]
        seeds = list(pool.map(lambda mutant: _common(_SLOW, [mutant]), slow))
    for name in left:
        print(f"{name}: no seed below {_SEEDS} finds its planted bugs; another plan has to")
    for mutant, seed in zip(slow, seeds, strict=True):
        print(f"simulator/mutants.py, BY_SEED: {mutant.name!r}: {seed or 'none was found'}")
    return 1 if left or slow else 0


def _reseed(name: str) -> int | None:
    """Write the seed into the kept plan of that name; None: there is none."""
    path = regression_plans.KEPT / f"{name}.json"
    seed = _common(str(path), [each for each in mutants.ALL if mutants.BY_KEPT.get(each.name) == name])
    if seed is not None:
        before = f' "seed": {regression_plans.load(path).seed},\n'
        path.write_text(path.read_text().replace(before, f' "seed": {seed},\n', 1))
        print(f"{name}: seed {seed}", flush=True)
    return seed


def _common(plan: str, bugs: Sequence[Mutant]) -> int | None:
    """The first seed that finds every one of these bugs, and nothing in the code as it is."""
    with ExitStack() as stack:
        places = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in bugs]
        for bug, place in zip(bugs, places, strict=True):
            mutants.plant(bug, place)
        seed = 1
        while True:
            found = [_next(plan, range(seed, _SEEDS), place) for place in places]
            if None in found:
                return None
            latest = max(each for each in found if each is not None)
            if found.count(latest) < len(found):
                seed = latest
            elif _next(plan, range(latest, latest + 1), mutants.ROOT):
                seed = latest + 1
            else:
                return latest


def _next(plan: str, seeds: range, place: Path) -> int | None:
    """As `_search` says, in that copy of the code."""
    argv = [sys.executable, "-m", "simulator.reseed", plan, str(seeds.start), str(seeds.stop)]
    env = dict(os.environ, PYTHONPATH=str(place))
    done = subprocess.run(argv, cwd=place, env=env, capture_output=True, text=True, check=True)
    return int(done.stdout) or None


def _search(plan: str, seeds: range) -> int:
    """The first of these seeds with which the plan breaks a promise; 0: none does."""
    return next((seed for seed in seeds if _breaks_a_promise(_plan(plan, seed))), 0)


def _breaks_a_promise(plan: Plan) -> bool:
    return any(each.invariant.startswith(("I", "S")) for each in run(plan).violations)


def _plan(plan: str, seed: int) -> Plan:
    return plan_of(seed, slow=True) if plan == _SLOW else replace(regression_plans.load(Path(plan)), seed=seed)


if __name__ == "__main__":
    print(_search(sys.argv[1], range(int(sys.argv[2]), int(sys.argv[3]))))
