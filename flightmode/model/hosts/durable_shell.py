"""Renders shell commands whose changes survive a power cut.  Pure.

Paths are shell words, so the caller quotes them.  Each result is one subshell, because `set -e` ignores a failure
in the middle of a bare `a && b`.  `process/durable_write.py` does the same in Python.
"""

from typing import Final

_INSTALLED: Final = "/etc /opt /usr /usr/local /var/lib"
"""Where packages, units and releases go.  Most hosts have one file system for all of them."""


def render_durable_move(draft: str, path: str, *, is_tree: bool = False) -> str:
    """Put a file, a link or a whole tree on the disk, and then give it its final name."""
    return f'(sync {"-f " if is_tree else ""}{draft} && mv -fT {draft} {path} && sync "$(dirname {path})")'


def render_flush_directories(paths: str) -> str:
    """Put the names in these directories on the disk."""
    return f"(sync {paths})"


def render_durable_write(command: str, path: str, draft: str = "") -> str:
    """Replace a file by a command's output.  apt and systemd ignore the default draft, whose name ends in `~`."""
    draft = draft or f"{path}~"
    return f"({command} > {draft} && {render_durable_move(draft, path)})"


def render_flush(paths: str) -> str:
    """Put everything on the disk that other programs have written to the file systems of these paths."""
    return f"(sync -f {paths})"


def render_flushed(script: str) -> str:
    """Run a script, and succeed only when what it has installed or removed is on the disk.

    pip, `systemctl enable` and the scripts of Debian's packages flush nothing.
    """
    one_of_each = f"$(stat -Lc '%d %n' {_INSTALLED} 2>/dev/null | sort -unk1,1 | cut -d' ' -f2)"
    return f"( ( {script}\n); ended=$?; {render_flush(one_of_each)} && exit $ended)"


def render_open_cache(cache_dir: str) -> str:
    """Delete a build cache if the machine has booted since a build left it unflushed.  Then mark it as in use.

    After a power cut its files may be empty, and uv or cargo would use them in every later build.
    """
    state, boot = f"{cache_dir}.state", "cat /proc/sys/kernel/random/boot_id"
    return f"""grep -qsxF -e flushed -e "$({boot})" {state} || rm -rf {cache_dir}
{render_durable_write(boot, state)}"""


def render_close_cache(cache_dir: str) -> str:
    """Let a build cache outlive the next boot."""
    return f"{render_flush(cache_dir)}\n{render_durable_write('echo flushed', f'{cache_dir}.state')}"
