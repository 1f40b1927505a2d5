"""Finds the servers on the machine's loopback that answer the probe, but not a web server in a network of its own."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

from .facts import RELAYED_PORTS_VARIABLE, LoopbackFact
from .loaded_process import LoadedProcess

_CONNECT_S = 2
_SMTP_PORT = 25
_LOOPBACK = re.compile(r"localhost|127(\.\d+){3}|::1")
_MAIL_HOST = re.compile(r"(?i)(.*(?:mail|smtp).*[_.])(?:host|server)")


def note_if_cut_off(process: LoadedProcess, setting: str, host: str, port: int, *, is_needed: bool) -> None:
    """Note a server that has answered the probe, if the web server could not reach it."""
    if _is_cut_off(process, host, port):
        process.facts.cut_off_servers.append(LoopbackFact(setting, port, is_needed))


def _is_cut_off(process: LoadedProcess, host: str, port: int) -> bool:
    relayed = process.given.get(RELAYED_PORTS_VARIABLE)
    return relayed is not None and bool(_LOOPBACK.fullmatch(host)) and str(port) not in relayed.split()


def ask_mail_server(process: LoadedProcess) -> None:
    """Localhost is the default of most frameworks, so it is not known whether the application sends mail."""
    values = {name.upper(): value for name, value in {**process.constants, **process.settings}.items()}
    if re.search(r"console|dummy|locmem|filebased|anymail", str(values.get("EMAIL_BACKEND"))):
        return
    for name, host in values.items():
        match = _MAIL_HOST.fullmatch(name)
        if match and type(host) is str:
            # Without a server on the machine, the setting is unused, or means one that the container starts.
            with suppress(OSError, ValueError, TypeError, OverflowError):
                port = int(values.get(f"{match[1]}PORT") or _SMTP_PORT)
                if _is_cut_off(process, host, port):
                    socket.create_connection((host, port), _CONNECT_S).close()
                    note_if_cut_off(process, name, host, port, is_needed=False)
