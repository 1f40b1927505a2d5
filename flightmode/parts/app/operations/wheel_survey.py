"""Asks uv which packages have wheels for each Python.  It runs on a machine, with only the standard library.

uv needs none of these Pythons for that.  The last line of the output is a `WheelSurvey`.
"""

import json
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any


def survey_wheels(uv: list[str], minors: list[int], files: list[str], wanted: list[str], pins: list[str]) -> int:
    """Print the survey.  Return 1 if uv has failed for another reason than the versions, and no Python fits."""
    resolved, unfit, failure = [], [], ""
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "wanted.txt").write_text("\n".join(wanted))
        Path(scratch, "pins.txt").write_text("\n".join(pins))
        command = [*uv, "pip", "compile", "--python", sys.executable, "--format", "pylock.toml"]
        command += ["--constraints", f"{scratch}/pins.txt", f"{scratch}/wanted.txt", *files]
        for minor in minors:
            # To uv, 3.9 is 3.9.0, which some packages exclude.
            done = subprocess.run([*command, f"--python-version=3.{minor}.99"], capture_output=True, check=False)
            if done.returncode == 0:
                packages = tomllib.loads(done.stdout.decode()).get("packages", ())
                resolved.append({"minor": minor, "packages": [*filter(None, map(_describe_package, packages))]})
            elif b"No solution found" in done.stderr:
                unfit.append(minor)
            else:
                failure = done.stderr.decode(errors="replace")
    if failure and not resolved:
        sys.stdout.write(failure)
        return 1
    sys.stdout.write(json.dumps({"resolved": resolved, "unfit": unfit}) + "\n")
    return 0


def _describe_package(entry: dict[str, Any]) -> dict[str, object] | None:
    """Return None for a package that comes from no index.  uv lists only the wheels that fit."""
    if not (files := entry.get("wheels") or [*filter(None, [entry.get("sdist")])]):
        return None
    uploaded = str(files[0].get("upload-time", ""))[:10]
    return {"name": entry["name"], "version": entry["version"], "has_wheel": "wheels" in entry, "uploaded": uploaded}


if __name__ == "__main__":
    sys.exit(survey_wheels(**json.loads(sys.argv[1])))
