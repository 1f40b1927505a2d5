"""One small project for each package tool.  `recorded/` has the locks that the tools wrote."""

from pathlib import Path
from typing import NamedTuple

from flightmode.parts.app.project.rules.committed_files import ProjectFiles

RECORDED = Path(__file__).parent / "recorded"
INDEX = "http://127.0.0.1:45457"
"""Stands for `INDEX` in the recorded files."""

STANDARD = """[project]
name = "shop"
version = "1"
requires-python = ">=3.11"
dependencies = ["Hats>=1"]
"""
_GROUP = '[dependency-groups]\ndev = ["boxes"]\n'
_POETRY_SOURCE = '[[tool.poetry.source]]\nname = "own"\nurl = "INDEX"\n'
_POETRY_1 = """[tool.poetry]
name = "shop"
version = "1"
description = ""
authors = []
[tool.poetry.dependencies]
python = "^3.11"
Hats = ">=1"
[tool.poetry.group.dev.dependencies]
boxes = "*"
"""
_PDM = '[tool.pdm]\ndistribution = false\n[[tool.pdm.source]]\nname = "pypi"\nurl = "INDEX"\n'
_PIPFILE = """[[source]]
name = "own"
url = "INDEX"
verify_ssl = false
[packages]
Hats = ">=1"
[dev-packages]
boxes = "*"
"""


class Sample(NamedTuple):
    source: str
    text: str
    command: str
    lock: str


SAMPLES = {
    "uv": Sample("pyproject.toml", STANDARD + _GROUP, "uv lock", "uv.lock"),
    "poetry-1": Sample("pyproject.toml", _POETRY_1 + _POETRY_SOURCE, "poetry lock", "poetry.lock"),
    "poetry-2": Sample("pyproject.toml", STANDARD + _GROUP + _POETRY_SOURCE, "poetry lock", "poetry.lock"),
    "pdm": Sample("pyproject.toml", STANDARD + _GROUP + _PDM, "pdm lock", "pdm.lock"),
    "pipenv": Sample("Pipfile", _PIPFILE, "pipenv lock", "Pipfile.lock"),
    "pylock": Sample("pyproject.toml", STANDARD, "uv pip compile pyproject.toml -o pylock.toml", "pylock.toml"),
}
"""Each is locked while hats 1.0 is the newest.  Only development needs boxes."""


def read_sample(name: str) -> dict[str, str]:
    sample = SAMPLES[name]
    lock = (RECORDED / f"{name}.lock").read_text()
    return {sample.source: sample.text.replace("INDEX", INDEX), sample.lock: lock}


def make_project(files: dict[str, str], directory: str = ".") -> ProjectFiles:
    return ProjectFiles({name: text.encode() for name, text in files.items()}, directory)
