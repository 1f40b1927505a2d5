"""Turns what people paste from a provider's page into the spelling that every release reads.  Pure.

A value with several meanings stays as it is, and the rules explain it.  So does a value that works
already, because a storage's name is made of its settings (`backup_places.py`).
"""

import base64
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final


def clean_domain(typed: str) -> str:
    """Return the domain of a URL that names nothing else."""
    found = re.fullmatch(r"(?i)(?:https://)?([^\s/:@?#]+)(?::443)?/?", typed.strip())
    return found[1] if found and found[1] != typed.strip() else typed


def clean_address(typed: str) -> str:
    """Return a machine's address without blanks, brackets, or the mask of a single address."""
    found = re.fullmatch(r"(?i)\[([0-9a-f.]*:[0-9a-f:.]+)\]|([0-9.]+)/32|([0-9a-f:]+)/128", _strip_blanks(typed))
    return "".join(found.groups("")) if found else _strip_blanks(typed)


def clean_alert_address(typed: str) -> str:
    """Return the address of a topic that is written as ntfy's app shows it."""
    found = re.fullmatch(r"(?ai)(?:https://)?ntfy\.sh/([\w-]+)/?", typed.strip())
    return f"ntfy://{found[1]}" if found else typed


def _strip_blanks(typed: str) -> str:
    """A web page also has blanks that don't break, and blanks without width."""
    return typed.strip(" \t\u00a0\u200b")


def _clean_endpoint(typed: str, bucket: str) -> str:
    if re.fullmatch(r"[A-Za-z0-9.:-]*", typed):
        return typed
    found = re.fullmatch(r"(?ai)(?:https://)?([a-z0-9.-]+)(?::(\d{1,5}))?(/.*)?", _strip_blanks(typed))
    if found is None:
        return typed
    host, port, path = found[1].lower(), int(found[2] or 443), (found[3] or "").strip("/")
    if path not in ("", bucket) or not 0 < port < 65536 or (not path and host.startswith(f"{bucket}.")):
        return typed
    return host if port == 443 else f"{host}:{port}"


def _clean_bucket(typed: str) -> str:
    found = re.fullmatch(r"(?i)(?:s3://|arn:aws:s3:::)?([^/:]+)/?", _strip_blanks(typed))
    return found[1] if found else typed


def _clean_sftp_host(typed: str) -> str:
    found = re.fullmatch(r"(?i)(?:sftp://)?([^/:@]+)/?", _strip_blanks(typed))
    return found[1] if found else typed


def _clean_fingerprint(typed: str) -> str:
    """OpenSSH prints base64, alone or in the line of `ssh-keygen -l`.  pgBackRest wants hex digits."""
    found = re.fullmatch(r"(?:\d+ )?SHA256:([A-Za-z0-9+/]{43})=?(?: .*\(\w+\))?", _strip_blanks(typed))
    if found and typed.count("SHA256:") == 1:
        return base64.b64decode(f"{found[1]}=").hex()
    digits = _strip_blanks(typed).replace(":", "").lower()
    return digits if re.fullmatch(r"[0-9a-f]{64}", digits) else typed


def _clean_url(typed: str) -> str:
    return re.sub(r"(?ai)^https?://", lambda scheme: scheme[0].lower(), _strip_blanks(typed))


_STORAGES: Final = ("backup", "backup.second", "status_page", "uploads")
_CLEANERS: Final[Mapping[Callable[[str], str], tuple[str, ...]]] = {
    _clean_bucket: (*(f"{each}.bucket" for each in _STORAGES), "uploads.staging_bucket"),
    _strip_blanks: (
        *(f"{each}.region" for each in _STORAGES),
        "provision.clients.*",
        "provision.api_clients.*",
        "entry.trusted_proxies.*",
    ),
    _clean_sftp_host: ("backup.host", "backup.second.host"),
    _clean_fingerprint: ("backup.host_fingerprint", "backup.second.host_fingerprint"),
    clean_domain: ("entry.domains.*", "entry.dns.zones.*", "app.staging.domain"),
    clean_address: (
        "nodes.*.host",
        "provision.apps.*.host",
        "entry.addresses.*.*",
        "entry.floating.address",
        "entry.dns.server",
        "entry.dns.name_servers.*",
    ),
    _clean_url: (
        "websites.*.url",
        "dependencies.*.url",
        "entry.acme_directory",
        "entry.*.api_url",
        "app.python_mirror",
        "alerts.domain_registries",
    ),
}


def clean_settings(data: Any) -> bool:
    """Clean parsed TOML in place, whether it is valid or not.  Return whether anything changed."""
    has_changed = False
    for holder, key, cleaned in _list_clean_values(data):
        if cleaned and cleaned != holder[key]:
            holder[key], has_changed = cleaned, True
    return has_changed


def _list_clean_values(data: Any) -> Iterator[tuple[Any, Any, str]]:
    for clean, patterns in _CLEANERS.items():
        for holder, key in (found for each in patterns for found in _find_texts(data, each)):
            yield holder, key, clean(str(holder[key]))
    for holder, key in (found for each in _STORAGES for found in _find_texts(data, f"{each}.endpoint")):
        yield holder, key, _clean_endpoint(str(holder[key]), _clean_bucket(str(holder.get("bucket", ""))))


def _find_texts(holder: Any, pattern: str) -> Iterator[tuple[Any, Any]]:
    """Yield the table or list, and the key, of each string that matches.  `*` is any key or index."""
    first, _, rest = pattern.partition(".")
    keys = holder if isinstance(holder, Mapping) else range(len(holder)) if isinstance(holder, list) else ()
    for key in [each for each in keys if first in ("*", each)]:
        if rest:
            yield from _find_texts(holder[key], rest)
        elif isinstance(holder[key], str):
            yield holder, key
