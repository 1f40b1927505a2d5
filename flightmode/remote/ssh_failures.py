"""Turns what `ssh` has printed about a failed login into an error with a hint."""

import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from flightmode.errors import FlightmodeError, HostKeyChanged, HostRefused, HostUnreachable, KeyUnusable
from flightmode.remote.known_hosts import find_pinned_name, list_pinned_keys, name_known_host
from flightmode.remote.ssh_login import SshLogin
from flightmode.shell_template import sh

_TOO_MANY: Final = "Too many authentication failures"
_PENALTY: Final = "its sshd may be blocking this address after failed logins (PerSourcePenalties): wait a minute"
_ASK_S: Final = 5.0


class PortClosed(ConnectionRefusedError):
    """The cause of a HostUnreachable if nothing listens, or if a firewall rejects us."""


def check_key_file(path: Path) -> None:
    """Raise KeyUnusable unless the file looks like a key.  A public one selects a key of the agent."""
    try:
        if re.search(rb"-----END |^\S+ AAAA", path.read_bytes(), re.MULTILINE):
            return
        why: str | None = "invalid format"
    except OSError as wrong:
        why = wrong.strerror
    raise _build_key_error(path, why)


def is_login_denied(said: str) -> bool:
    """Whether a host has accepted none of the user's keys."""
    return "Permission denied (" in said or _TOO_MANY in said


def summarize_errors(said: str) -> str:
    """Return ssh's last lines as one."""
    lines = [each.strip().removeprefix("ssh: ").rstrip(".") for each in said.splitlines()]
    return "; ".join([each for each in lines if each and "UNKNOWN port" not in each][-3:])


def explain_failed_login(
    name: str, host: str, login: SshLogin, said: str, settings: Mapping[str, Sequence[str]]
) -> FlightmodeError:
    """Return the error for a login.  `settings` are those of `ssh -G`."""
    where, why = name_known_host(host, login.port), summarize_errors(said) or "no answer in time"
    by_hand = login.format_command("ssh", host)
    is_pinned = bool(list_pinned_keys(login.known_hosts, host, login.port))
    if is_pinned and re.search(rf"host key (is known )?for {re.escape(where)} ", said, re.IGNORECASE):
        pinned = find_pinned_name(login.known_hosts, host, login.port)
        hint = sh(t"ssh-keygen -R {pinned} -f {login.known_hosts}")
        return HostKeyChanged(f"the host key of {name} ({host}) has changed", hint=hint)
    if "Host key verification failed" in said:
        return HostRefused(f"ssh does not trust a host on the way to {name} ({host}): {why}", hint=by_hand)
    if is_login_denied(said):
        text = f"{name} ({host}) refused the login of {login.user}: {why}"
        if _TOO_MANY in said:
            advice = "Name the right key in ~/.ssh/config, with IdentityFile and `IdentitiesOnly yes`"
            return HostRefused(f"{text}. {advice}", hint=by_hand)
        return _blame_keys(text, login, settings) or HostRefused(text, hint=login.format_command("ssh-copy-id", host))
    is_closed = "Connection refused" in said
    if is_closed:
        why += "; if it has `ufw limit`, wait 30 s"
    elif re.search("Connection (closed|reset)", said):
        why += f"; {_PENALTY}"
    failure = HostUnreachable(f"{name} ({host}:{login.port}) can't be reached: {why}", hint=by_hand)
    failure.__cause__ = PortClosed() if is_closed else None
    return failure


def _blame_keys(text: str, login: SshLogin, settings: Mapping[str, Sequence[str]]) -> FlightmodeError | None:
    """Return an error if ssh could not offer the user's key."""
    agent = os.path.expandvars(settings.get("identityagent", ["SSH_AUTH_SOCK"])[0])
    held = _ask_program(["ssh-add", "-l"], {} if agent == "SSH_AUTH_SOCK" else {"SSH_AUTH_SOCK": agent})
    paths = [login.key] if login.key else [Path(os.path.expanduser(x)) for x in settings.get("identityfile", ())]
    has_usable_key = "SHA256:" in held
    for path in filter(os.path.isfile, paths):
        fingerprint = re.search(r"SHA256:\S+", _ask_program(["ssh-keygen", "-lf", str(path)], {}))
        if fingerprint and fingerprint[0] in held:
            continue
        if path.suffix == ".pub":
            return HostRefused(f"{text}. The ssh agent lacks the key of {path}", hint="ssh-add")
        loaded = _ask_program(["ssh-keygen", "-y", "-P", "", "-f", str(path)], {})
        error = KeyUnusable if login.key else HostRefused
        if "incorrect passphrase" in loaded:
            why = f"{path} has a passphrase, and is not in the ssh agent"
            return error(f"{text}. {why}", hint=sh(t"ssh-add {path}"))
        if "bad permissions" in loaded:
            return error(f"ssh ignores {path}, because others can read it", hint=sh(t"chmod 600 {path}"))
        if login.key and loaded.startswith("Load key"):
            return _build_key_error(path, loaded.rpartition(": ")[2].strip())
        has_usable_key = True
    if not has_usable_key or (login.key is None and "has no identities" in held):
        return HostRefused(f"{text}. The ssh agent has no keys", hint="ssh-add")
    return None


def _ask_program(argv: list[str], environment: dict[str, str]) -> str:
    """Return all that it prints, or nothing if it can't be run."""
    try:
        done = subprocess.run(
            argv, input=b"", capture_output=True, env=os.environ | environment, timeout=_ASK_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    return (done.stdout + done.stderr).decode(errors="replace")


def _build_key_error(path: Path, why: str | None) -> KeyUnusable:
    text = f"{path} (provision.ssh_key) can't be used as a private key: {why}"
    return KeyUnusable(text, hint=sh(t"ssh-keygen -y -f {path}"))
