"""Finds the values of a cluster's secrets, and the forms in which a log may show them."""

import html
import io
import json
import re
import shlex
from base64 import b64encode
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final
from urllib.parse import quote, quote_plus, unquote

from dotenv.parser import parse_stream

from flightmode.errors import BundleUnsafe
from flightmode.model.text.text_file import decode_text_file
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.credentials.secret_catalog import ALL_SECRETS, NOT_SECRET
from flightmode.shell_template import sh

SHORTEST: Final = 6
"""A shorter value, like `true` or `8000`, would match everywhere."""
_URL: Final = re.compile(r"([a-z][\w+.-]*)://(?:(\S*)@)?([^/?#\s]*)(\S*)", re.IGNORECASE)
_PUBLIC: Final = ("ca_file", "tls_cert", "tls_client_ca")
_JSON_VALUE: Final = re.compile(r'"\s*:\s*"((?:[^"\\]|\\.)+)"')
_DATABASES: Final = ("postgres", "redis")
_QUOTED: Final = re.compile(r'(?m)^\s*"(?:[^"]|"")*"\s+"((?:[^"]|"")*)"')
_PEM: Final = re.compile(r"-----(?:BEGIN|END) [A-Z ]+-----")


def read_local_secrets(cluster_dir: ClusterDir) -> set[str]:
    """Return the values in the operator's directory.  Raises BundleUnsafe if one can't be read."""
    config, home = cluster_dir.config, cluster_dir.home
    named = (config.app.secrets_file, config.app.staging.secrets_file)
    found = set[str]()
    try:
        files = [home / each for each in named if each]
        # A deputy's file is encrypted, and no text.
        patterns = (x for each in ALL_SECRETS for x in each.paths if not x.endswith(".p12"))
        files += [path for pattern in patterns for path in home.glob(pattern)]
        rooms = [home / "secrets", *home.glob("nodes/*/secrets")]
        rooms += [cluster_dir.node_locations(name).secrets_dir for name in config.nodes]
        files += [path for room in rooms if room.is_dir() for path in room.iterdir()]
        for path in filter(Path.is_file, files):
            found |= extract_secrets(path.name, path.read_bytes())
        for machine in cluster_dir.machines:
            for each in read_named_files(config, cluster_dir.path.absolute(), machine):
                # One with a problem, such as its mode, may be in use all the same.
                if each.keys[-1] not in _PUBLIC and Path(each.source).is_file():
                    found |= extract_secrets("", Path(each.source).read_bytes())
    except OSError as wrong:
        text = f"{wrong.filename} can't be read, so its secrets can't be removed: {wrong.strerror}"
        raise BundleUnsafe(text, hint=sh(t"ls -ld {wrong.filename or home}")) from None
    return found


def extract_secrets(name: str, content: bytes) -> set[str]:
    """Return the secrets in a file of any of the formats, and each part that is one by itself."""
    if name in NOT_SECRET:
        return set()
    text = _PEM.sub("", _decode_leniently(content))
    found = {text, *text.splitlines(), *(e.replace('""', '"') for e in _QUOTED.findall(text))}
    for binding in parse_stream(io.StringIO(text)):
        if binding.value:
            # systemd's files have two more escapes than python-dotenv knows.
            found |= {binding.value, re.sub(r"\\([`$])", r"\1", binding.value)}
            found |= {*binding.value.splitlines()}
    found |= {value for each in found for value in _JSON_VALUE.findall(each)}
    found |= {part for each in found for url in _URL.findall(each) for part in _secret_url_parts(*url)}
    return {each.strip() for each in found if len(each.strip()) >= SHORTEST}


def _decode_leniently(content: bytes) -> str:
    try:
        return decode_text_file(content)
    except ValueError:
        return content.decode(errors="replace")


def _secret_url_parts(scheme: str, login: str, host: str, rest: str) -> Iterator[str]:
    """Yield what may be secret in a URL.  ntfy's topic and Telegram's token stand as the host."""
    parts = [login.partition(":")[2]]
    if not scheme.startswith(_DATABASES):
        parts += [login, login.partition(":")[0], *re.split(r"[/#]|[?&](?:\w+=)?", rest)]
        parts += [] if "." in host else [host, *host.split(":")]
    for part in parts:
        yield from (part, unquote(part))


def all_encoded_forms(values: Iterable[str]) -> frozenset[str]:
    """Return each value as it is, and in each encoding that a program may have logged."""
    return frozenset(form for value in values for form in _encoded_forms(value) if len(form) >= SHORTEST)


def _encoded_forms(value: str) -> Iterator[str]:
    raw = value.encode()
    percent = {quote(value), quote(value, safe=""), quote_plus(value)}
    written = {value, repr(value)[1:-1], repr(raw)[2:-1], html.escape(value), *percent}
    written |= {re.sub(r"%\w\w", lambda found: found[0].lower(), each) for each in percent}
    written |= {value.replace("'", "''"), value.replace('"', '""'), shlex.quote(value)[1:-1]}
    written -= {value[1:-1]}
    # A log is JSON, and one of its fields may hold JSON again.
    for _ in range(2):
        written |= {json.dumps(e, ensure_ascii=a)[1:-1] for e in written for a in (True, False)}
    yield from (*written, raw.hex(), raw.hex().upper())
    for shift in range(3):
        # Inside a longer text, only the characters that depend on the value alone are certain.
        first, end = (shift * 8 + 5) // 6, (shift + len(raw)) * 8 // 6
        encoded = b64encode(bytes(shift) + raw).decode()[first:end]
        yield from (encoded, encoded.replace("+", "-").replace("/", "_"))
