"""The setup that `test_automatic_updates.py` shares with other tests."""

import subprocess

from tests.unit.provision.plan_setup import want


def content(name: str, path: str) -> str:
    return next(each.content.decode() for each in want(name).files if each.path == path)


def output(*argv: str) -> str:
    return subprocess.run(argv, capture_output=True, text=True, check=True).stdout
