"""The lines of a host's facts script that look at files.  Pure."""

from collections.abc import Iterable

from flightmode.program_files import render_program
from flightmode.provision.facts import hash_unlinked_files
from flightmode.remote.system_python import module_source_argv


def render_file_probe(paths: Iterable[str]) -> str:
    """Print each path's mode and owner, and each file's digest and time.  It needs `render_probe_functions`.

    A node has over a hundred paths, so one `stat` and one Python serve them.  A file behind a link
    is read by itself, because root may have to give up its rights for it.  So are the few of a host without Python.
    """
    return render_program(
        __file__,
        "probe_files.sh",
        paths=list(paths),
        hash_unlinked_files=module_source_argv(hash_unlinked_files),
    )
