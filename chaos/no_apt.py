"""Keeps apt out of clusters whose nodes all run on this one machine."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def none_to_look_for() -> Iterator[None]:
    """Give processes that start in this block an apt without package lists.

    Each steward asks apt when it starts, which takes seconds of CPU time.
    Here several stewards share one machine, and start again after each power loss.
    """
    if "APT_CONFIG" in os.environ:
        yield
        return
    with tempfile.TemporaryDirectory(prefix="flightmode-apt-") as made:
        room = Path(made)
        room.chmod(0o755)
        (room / "lists" / "partial").mkdir(parents=True)
        settings = room / "apt.conf"
        settings.write_text(f'Dir::State::lists "{room}/lists";\n')
        os.environ["APT_CONFIG"] = str(settings)
        try:
            yield
        finally:
            del os.environ["APT_CONFIG"]
