"""How HAProxy answers probes for an application that has no health page.

It answers from its own checks.  But after each start or reload, it counts a server as up until its first check fails.
That would put an entry without any application into DNS.  So a new HAProxy asks the application instead.
"""

from typing import Final

from flightmode.model.web.entry import EntrySite, mark_as_probe
from flightmode.parts.entry.rules.haproxy_quoting import quote_word

_IS_NEW: Final = "{ date,sub(proc.started) 0:3 }"
"""True for three to four seconds.  The first check of an unreachable server fails after two."""


def render_probe_rules(site: EntrySite, apps: str) -> str:
    """Return the rules for the nodes' probes.  `apps` is the backend of the applications."""
    if site.has_health_page:
        return ""
    return f"""
    http-request allow if health !staging METH_GET {_IS_NEW}
    http-request return status 200 if health !staging {{ nbsrv({apps}) gt 0 }}
    http-request return status 503 if health !staging
    use_backend first-probes if health !staging"""


def render_check_rules(site: EntrySite) -> tuple[str, str]:
    """Return the rule that lets another entry's check through, and the one that routes it."""
    if site.has_health_page:
        return "", ""
    return (
        f"\n    http-request allow if listed check !staging {_IS_NEW}",
        "\n    use_backend first-checks if check !staging",
    )


def render_probe_sections(site: EntrySite, router: str, app: str) -> str:
    """Return what these rules need.  `router` and `app` are addresses."""
    if site.has_health_page:
        return ""
    return f"""
global
    set-var proc.started date

backend first-probes
    http-request set-pathq {quote_word(mark_as_probe(site.health_path).replace("%", "%%"))}
    http-response return status 503 if {{ status 502:504 }}
    http-response return status 200
    server router {router} pool-max-conn 0

backend first-checks
    http-response return status {site.health_status}
    server app {app} pool-max-conn 0
"""
