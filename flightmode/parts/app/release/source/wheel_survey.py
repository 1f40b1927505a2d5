"""Asks uv which packages have wheels for each Python.  It runs on a machine, with only the standard library.

uv needs none of these Pythons for that.  The last line of the output is a `WheelSurvey`.
"""

import json
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

_UNBUILT_PACKAGE = re.compile(r"Failed to (?:download and )?build\s+`([\w.-]+)")


def survey_wheels(uv: list[str], minors: list[int], files: list[str], wanted: list[str], pins: list[str]) -> int:
    """Print the survey.  Return 1 if uv has failed for another reason than the versions, and no Python fits.

    uv builds source distributions with this Python, and a build that fails here may succeed with another.  So such a
    package is excluded, and the others are surveyed without it.
    """
    left_out: list[str] = []
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "wanted.txt").write_text("\n".join(wanted))
        Path(scratch, "pins.txt").write_text("\n".join(pins))
        command = [*uv, "pip", "compile", "--python", sys.executable, "--format", "pylock.toml"]
        command += ["--constraints", f"{scratch}/pins.txt", f"{scratch}/wanted.txt", *files]
        survey, failure = _resolve_each(command, minors)
        sys.stdout.write(failure)
        last_failure = failure
        while (match := _UNBUILT_PACKAGE.search(last_failure)) and match[1] not in left_out:
            left_out.append(match[1])
            Path(scratch, "left-out.txt").write_text("\n".join(left_out))
            survey, last_failure = _resolve_each([*command, "--excludes", f"{scratch}/left-out.txt"], minors)
    if not last_failure:
        sys.stdout.write(json.dumps(survey) + "\n")
    return int(bool(failure))


def _resolve_each(command: list[str], minors: list[int]) -> tuple[dict[str, object], str]:
    """Return the survey, and uv's failure if no Python fits."""
    resolved = []
    unfit = []
    failure = ""
    for minor in minors:
        # To uv, 3.9 is 3.9.0, which some packages exclude.
        process = subprocess.run([*command, f"--python-version=3.{minor}.99"], capture_output=True, check=False)
        if process.returncode == 0:
            packages = tomllib.loads(process.stdout.decode()).get("packages", ())
            resolved.append({"minor": minor, "packages": [*filter(None, map(_describe_package, packages))]})
        elif b"No solution found" in process.stderr:
            unfit.append(minor)
        else:
            failure = process.stderr.decode(errors="replace")
    return {"resolved": resolved, "unfit": unfit}, "" if resolved else failure


def _describe_package(entry: dict[str, Any]) -> dict[str, object] | None:
    """Return None for a package that comes from no index.  uv lists only the wheels that fit."""
    if not (files := entry.get("wheels") or [*filter(None, [entry.get("sdist")])]):
        return None
    uploaded = str(files[0].get("upload-time", ""))[:10]
    return {"name": entry["name"], "version": entry["version"], "has_wheel": "wheels" in entry, "uploaded": uploaded}


if __name__ == "__main__":
    sys.exit(survey_wheels(**json.loads(sys.argv[1])))
