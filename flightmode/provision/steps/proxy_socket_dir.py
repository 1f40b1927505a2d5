"""Adds `proxy.socket_dir`, the directory that containers mount, to each host with a proxy.  Pure.

A bind mount refers to the directory's inode, so the directory is never removed or replaced.
It is created at three moments:

- by `provision`, because a proxy that takes over runs no `ExecStartPre=`;
- at boot by systemd-tmpfiles, which runs before Docker and all other ordinary services;
- before each start of the proxy, in case somebody has deleted it.
"""

import inspect
import os
import tomllib
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from flightmode.config import Config, locations_of
from flightmode.config.derived.proxy_socket import SOCKET_DIR, SOCKET_PATH_BYTES, unix_socket_path
from flightmode.program_files import render_program
from flightmode.provision.commands import directory_acl
from flightmode.provision.commands.symlink_safe_commands import render_enter_directory
from flightmode.provision.desired.desired_state import (
    ETC,
    PROXY,
    PROXY_SOCKET,
    PUBLIC,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
)
from flightmode.provision.desired.systemd_units import escape_specifiers, render_writable_dir
from flightmode.shell_template import sh

SCRIPT = f"{ETC}/proxy-socket-dir.sh"
AT_BOOT = "/etc/tmpfiles.d/zz-flightmode-proxy.conf"
"""It sorts last, so that a package's own line for the same directory wins (tmpfiles.d(5))."""


def add_socket_dir(config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Add the directory.  A host that needs none loses the two files, and keeps the directory."""
    directory, private = _resolve_socket_dir(config, bundle), _private_node_dirs(config, host)
    if directory is None or not host.has_proxy or directory in private:
        return replace(host, unwanted=(*host.unwanted, SCRIPT, AT_BOOT))
    user = host.proxy_user
    above = [each for each in private if directory.is_relative_to(each)]
    socket = unix_socket_path(directory, config.proxy.port)
    former = host.postgres_user if host.postgres_user != user else ""
    additions = {
        f"{UNITS}/{PROXY}": _render_service_drop_in(directory),
        f"{UNITS}/{PROXY_SOCKET}": _render_socket_drop_in(socket),
    }
    files = (
        *(replace(file, content=file.content + additions.get(file.path, "").encode()) for file in host.files),
        # The judge runs the script, so an unusable directory stops `provision` before any write.
        DesiredFile(SCRIPT, render_socket_dir_script(socket, user, above, former).encode(), PUBLIC, judge="sh"),
        DesiredFile(AT_BOOT, render_tmpfiles_config(directory, user, above).encode(), PUBLIC),
    )
    return replace(host, files=files, proxy_writes=str(directory) if render_writable_dir(directory) else "")


def _resolve_socket_dir(config: Config, bundle: HostBundle) -> Path | None:
    """Return the directory as the host reads it: a relative path starts at its own toml."""
    if config.proxy.socket_dir is None:
        return None
    written = tomllib.loads(bundle.files.get("flightmode.toml", b"").decode())
    return Path(ETC, written.get("proxy", {}).get("socket_dir", config.proxy.socket_dir))


def _private_node_dirs(config: Config, host: DesiredHost) -> tuple[Path, ...]:
    """Return the directories that the fence and the agent create.  They must stay private."""
    if host.role is HostRole.APP:
        return ()
    places = locations_of(config, host.name)
    return places.run_dir, places.socket_dir


def _render_service_drop_in(directory: Path) -> str:
    """Render the lines for the proxy's unit.  If the script fails, the proxy says why (FM703)."""
    return f"""
[Service]
ExecStartPre=-+/bin/sh {SCRIPT}
RuntimeDirectoryPreserve=yes
{render_writable_dir(directory)}"""


def _render_socket_drop_in(socket: Path) -> str:
    """Let systemd hold the socket, so that clients wait while the proxy restarts.

    The proxy recognizes an inherited socket by its path.  So it opens the socket itself if systemd
    would rewrite that path.
    """
    if socket.is_relative_to("/var/run") or ".." in socket.parts:
        return ""
    return f"\n[Socket]\nListenStream={escape_specifiers(str(socket))}\nSocketMode=0666\n"


def render_socket_dir_script(socket: Path, user: str, private: Sequence[Path] = (), former: str = "") -> str:
    """Render a script that makes the socket's directory writable for the user, or says why not.

    It takes over an empty directory, such as the one that Docker creates for a missing volume.  One
    with other files keeps its owner.  `private` are parents that only the user may enter.
    `former` is PostgreSQL's user, who runs the proxy until it gets its own (FM637).
     The unit gives the proxy that user's group.
    """
    parents = "".join(sh(t'[ -e {path} ] || install -d -m 0700 -o "$user" {path}\n') for path in private)
    is_long = len(os.fsencode(socket)) > SOCKET_PATH_BYTES
    too_long = 'refuse "that path is too long for a socket"\n' if is_long else ""
    group = sh(t' -g "$user" -G {former}') if former else ""
    inherit = _render_access_grant(socket, former) if former else ""
    script = render_program(
        __file__,
        "proxy_socket_dir.sh",
        former=former,
        directory=socket.parent,
        user=user,
        default_dir=SOCKET_DIR,
        group=group,
        too_long=too_long,
        parents=parents,
        inherit=inherit,
        enter_directory=render_enter_directory(str(socket.parent), former or user),
    )
    return f"{script}\n"


def _render_access_grant(socket: Path, former: str) -> str:
    """Render the lines that let the user into a directory in which `former` can write.

    A directory that was made for `former` changes its owner.  That waits until systemd has
    loaded the new unit, so that the old proxy can restart.  The operator's directories keep their
    owner and group, by which clients may reach the socket, and get an ACL.
    """
    script = render_program(
        __file__,
        "grant_socket_dir.sh",
        acl_program=inspect.getsource(directory_acl),
        proxy=PROXY,
        socket=f"./{socket.name}",
        enter_directory=render_enter_directory(str(socket.parent), former),
    )
    return f"{script}\n"


def render_tmpfiles_config(directory: Path, user: str, private: Sequence[Path] = ()) -> str:
    """Render the lines for systemd-tmpfiles.  With `:`, an existing directory stays as it is."""
    modes = {**dict.fromkeys(private, "0700"), directory: "0755"}
    lines = (f"d {_quote_tmpfiles_path(path)} :{mode} :{user} :{user} -\n" for path, mode in modes.items())
    return f"# Made by `flightmode provision`: creates proxy.socket_dir at boot.\n{''.join(lines)}"


def _quote_tmpfiles_path(path: Path) -> str:
    return '"' + escape_specifiers(str(path)).replace("\\", "\\\\").replace('"', '\\"') + '"'
