"""Refuses new settings of an entry with which a healthy application would count as down.  Pure.

A wrong port, health path or first domain would put the maintenance page on all machines.
"""

import inspect
from shlex import join

from flightmode.parts.entry.haproxy.provision import compare_health_checks


def build_validation_command(path: str) -> str:
    """Return a shell command that compares the settings on its input with those at `path`."""
    return join(["python3", "-I", "-c", inspect.getsource(compare_health_checks), path])
