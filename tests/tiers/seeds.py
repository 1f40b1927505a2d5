"""The seeds of generated tests: fixed ones, those that have failed once, and new ones on request."""

import json
import os
import re
from collections.abc import Iterable
from pathlib import Path

import pytest

KEPT = Path(__file__).with_name("kept_seeds.json")
VARIABLE = "FLIGHTMODE_NEW_SEEDS"
"""Holds the first seed of `./dev test --new-seeds`."""


def list_seeds(kind: str, fixed: range, kept: Path = KEPT) -> list[int]:
    """Return the fixed and the kept seeds. With `VARIABLE`, return as many new ones as there are fixed ones."""
    if first := os.environ.get(VARIABLE):
        return [int(first) + seed - fixed.start for seed in fixed]
    return sorted({*fixed, *json.loads(kept.read_text()).get(kind, ())})


def with_seeds(kind: str, fixed: range) -> pytest.MarkDecorator:
    """Give a test its parameter `seed`. `keep_failed` reads the kind and the seed from the name of a case."""
    cases = [pytest.param(seed, id=f"{kind}={seed}", marks=pytest.mark.seeded) for seed in list_seeds(kind, fixed)]
    return pytest.mark.parametrize("seed", cases)


def keep_failed(names: Iterable[str], kept: Path = KEPT) -> None:
    """Add the seeds of these cases to those that always run."""
    seeds = json.loads(kept.read_text())
    for kind, seed in re.findall(r"(\w+)=(\d+)", " ".join(names)):
        seeds[kind] = sorted({*seeds.get(kind, ()), int(seed)})
        kept.write_text(json.dumps(seeds, indent=1, sort_keys=True) + "\n")
        print(f"Seed {seed} of {kind} is now in {kept}. Commit it with the fix.")
