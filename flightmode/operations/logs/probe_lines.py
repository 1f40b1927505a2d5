"""Tells our own probes from the other lines of the application's log.  Pure.

In doubt, a line is shown.  The patterns are for `journalctl --grep`, so hidden lines never leave their machine.
"""

import re
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import health_check_path, site_of
from flightmode.model.web.entry import mark_as_probe

_PLAIN: Final = r'[^"\\\n]*'
"""Text without a quote.  So a client's header can't pass for the request."""
_AGENT: Final = '"Flightmode-probe"'
_PAGE_WORKS: Final = r"(?:[23]\d\d|40[134])"
"""An ordinary page may ask for a login, and an API may have no home page."""
_ONLY_FOR_CHECKS: Final = re.compile(r".*/_*(health(z|[-_]?check)?|ht|ping|up|alive|livez|liveness|readyz?)_*/?")


def build_shown_pattern(config: Config) -> str:
    """Return a pattern that matches each line but those of probes that have passed."""
    path, is_ordinary = health_check_path(config), config.app.check_path is not None
    status = _PAGE_WORKS if is_ordinary else str(config.entry.health_status)
    plain, marked = re.escape(path), re.escape(mark_as_probe(path))
    hidden = [
        rf'{_match_request(plain, status)}"-" {_AGENT}[^\n]*',
        rf'{_PLAIN}\bmethod=GET path="(?:{plain}|{marked})" status={status} [^\n]* user_agent={_AGENT}',
    ]
    if is_ordinary:
        hidden += [_refuse_other_addresses(config) + rf'{_match_request(marked, status)}(?:"-" {_AGENT}[^\n]*)?']
    elif _ONLY_FOR_CHECKS.fullmatch(path):
        hidden += [_refuse_other_addresses(config) + _match_request(plain, status)]
    return rf"\A(?!(?![^\n]*(?i:error|critical|fatal))(?:{'|'.join(hidden)})$)"


def _match_request(target: str, status: str) -> str:
    """Match an access line up to its headers.  The second form is that of daphne's `runserver`."""
    return rf'{_PLAIN}(?:"GET {target}(?: HTTP/1\.1)?"|\bHTTP GET {target}) {status}\b{_PLAIN}'


def _refuse_other_addresses(config: Config) -> str:
    """Match the start of a line that has no IP address, or only those of the cluster."""
    site = site_of(config)
    ours = {"127.0.0.1", *(each.host for each in config.nodes.values()), *(site.machine_by_address if site else ())}
    is_ours = rf"(?:{'|'.join(map(re.escape, sorted(ours)))})(?::\d+)?(?![\w.:])"
    address = r"(?:\d+\.){3}\d|[0-9a-f:]*::|(?:[0-9a-f]+:){7}"
    return rf"(?![^\n]*(?<![\w.:])(?!{is_ours})(?:{address}))"
