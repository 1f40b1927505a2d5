"""What `provision` adds to a host for a floating or anycast address."""

from ipaddress import ip_network
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import floating_address_of
from flightmode.model.text.text_file import decode_text_file
from flightmode.model.web.entry_controller_settings import USER
from flightmode.model.web.floating_address import CLOUDS, OWN_HOOK, SECRET, FloatingSettings
from flightmode.parts.entry.file_errors import wrong_file_error
from flightmode.pki import read_private_text
from flightmode.provision.desired.systemd_units import quote_argument

_ELF: Final = b"\x7fELF"


def read_hook_files(config: Config, home: Path, *, of_entry: bool) -> dict[str, bytes]:
    """Return the hook and its secret for a node, or for an entry, if that calls the hook.

    Raises EntryFileWrong, FileUnsafe.
    """
    floating = floating_address_of(config)
    secret = home / "secrets" / SECRET
    if floating is None or floating.is_anycast != of_entry:
        return {}
    files = {OWN_HOOK: _read_hook_program(home / OWN_HOOK)} if floating.hook == "own" else {}
    text = read_private_text(secret) if floating.hook != "bird" and secret.exists() else ""
    if text:
        files[SECRET if of_entry else f"secrets/{SECRET}"] = f"{text}\n".encode()
    elif floating.hook in CLOUDS:
        problem = f"{secret} is missing or empty: entry.floating needs the API token for {floating.hook}"
        raise wrong_file_error(secret, problem)
    return files


def _read_hook_program(path: Path) -> bytes:
    """Read the user's hook.  The kernel would not run a script with a BOM or with CRLF."""
    try:
        content = path.read_bytes()
        if not content.startswith(_ELF):
            content = decode_text_file(content).lstrip().encode()
        if content.startswith((_ELF, b"#!")):
            return content
        why = "its first line must name its interpreter, like #!/bin/sh"
    except OSError as wrong:
        why = wrong.strerror or str(wrong)
    except ValueError as wrong:
        why = str(wrong)
    raise wrong_file_error(path, f'entry.floating.hook = "own" needs the program {path}: {why}')


def hook_packages(floating: FloatingSettings | None) -> tuple[str, ...]:
    """Return the Debian packages that an entry machine needs."""
    if floating is None:
        return ()
    return ("iproute2", "bird2") if floating.hook == "bird" else ("iproute2",)


def controller_unit_lines(floating: FloatingSettings | None) -> str:
    """Render the additions to the controller's unit.

    Every entry has the address all the time, so a move needs nothing from the machine.  The group
    `bird` controls all of BIRD, so only this unit gets it, and not HAProxy's.
    """
    if floating is None or floating.hook == "digitalocean":
        return ""
    group = "SupplementaryGroups=bird\n" if floating.hook == "bird" else ""
    return f"ExecStartPre=-+ip address replace {ip_network(floating.address)} dev lo\n{group}"


def haproxy_unit_lines(floating: FloatingSettings | None, withdraw: str) -> str:
    """Render the additions to HAProxy's unit, which run the shell command `withdraw`.

    The route must go with HAProxy, also while no controller runs.  `ExecStop` comes before a
    planned stop, and `ExecStopPost` also after a crash.
    """
    if floating is None or not floating.is_anycast:
        return ""
    groups = "--groups=bird" if floating.hook == "bird" else "--clear-groups"
    drop = f"setpriv --reuid={USER} --regid={USER} {groups} --inh-caps=-all --no-new-privs"
    command = f"-+{drop} /bin/sh -c {quote_argument(f'exec {withdraw}')}"
    return f"ExecStop={command}\nExecStopPost={command}\n"
