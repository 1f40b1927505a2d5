"""Runs a bench on the code of another checkout, in a child process."""

import json
import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import flightmode

ROOT: Final = Path(__file__).resolve().parents[2]

Figures = dict[str, float]


def run_child(side: Path, argv: Sequence[str]) -> None:
    """Run a Python that imports from `side`, and finds the programs of its own venv.  Exit if it fails."""
    env = {**os.environ, "PYTHONPATH": f"{side}:{ROOT}", "PATH": f"{Path(argv[0]).parent}:{os.environ['PATH']}"}
    # In a session of its own, it gets only one signal, and has time to take its cluster down.
    child = subprocess.Popen(argv, cwd=side, env=env, start_new_session=True)
    try:
        if child.wait():
            raise SystemExit(f"{side} could not be measured")
    finally:
        child.terminate()
        child.wait()


def require_code_of(side: Path) -> None:
    """Exit if this process has imported another checkout's Flightmode."""
    if not Path(flightmode.__file__).is_relative_to(side):
        raise SystemExit(f"this would measure {flightmode.__file__}, and not {side}")


def measure_checkout(side: Path, bench: str, *options: str) -> Figures:
    """Run this tree's `bench` in the .venv of `side`, which needs the modules that the bench imports.

    The bench passes its `--into` to `write_figures`.
    """
    with tempfile.NamedTemporaryFile() as file:
        run_child(side, [f"{side}/.venv/bin/python", str(Path(bench).resolve()), *options, "--into", file.name])
        return Figures(json.load(file))


def write_figures(into: Path, figures: Mapping[str, float]) -> None:
    """Hand a child's figures to `measure_checkout`."""
    require_code_of(Path.cwd())
    into.write_text(json.dumps(figures))
