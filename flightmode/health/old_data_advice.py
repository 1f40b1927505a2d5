"""Names the replaced data directories.  They are no finding until they fill a disk.  Pure."""

from collections.abc import Iterator

from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.old_data import AHEAD_SUFFIX
from flightmode.model.text.format_duration import humanize_duration
from flightmode.shell_template import sh


def advise_on_old_data(status: Status) -> Iterator[str]:
    """Yield a line for each directory, with its size and what becomes of it."""
    for node in status.nodes:
        for each in node.old_data:
            size = "" if each.size_bytes is None else f"{each.size_bytes / 1e9:.2f} GB of "
            if each.path.endswith(AHEAD_SUFFIX):
                fate = "It was ahead of the primary: flightmode explain FM633"
            elif each.expires_wall_s is None:
                fate = (
                    "It may have commits that no other copy has. "
                    f"If you don't need them, type on {node.name}: {sh(t'rm -r {each.path}')}"
                )
            else:
                fate = f"It will be deleted in {humanize_duration(max(each.expires_wall_s - status.wall_s, 60))}"
            yield f"{node.name} keeps {size}old data in {each.path}. {fate}"
