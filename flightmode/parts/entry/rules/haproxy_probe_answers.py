"""How HAProxy answers probes for an application that has no health page.

It answers from its own checks.  But after each start or reload, it counts a server as up until its first check fails.
That would put an entry without any application into DNS.  So a new HAProxy forwards probes, until an application
has answered one.
"""

from typing import Final

from flightmode.model.web.entry import EntrySite, mark_as_probe
from flightmode.parts.entry.rules.haproxy_quoting import quote_word

_ANY_ANSWERED: Final = "proc.any_answered"
_OWN_ANSWERED: Final = "proc.own_answered"
"""These variables last as long as the process.  The other entries ask only about this machine's application."""


def render_probe_rules(site: EntrySite, apps: str) -> str:
    """Return the rules for the nodes' probes.  `apps` is the backend of the applications."""
    if site.has_health_page:
        return ""
    return f"""
    http-request allow if health !staging METH_GET {{ nbsrv({apps}) gt 0 }} !{{ var({_ANY_ANSWERED}) -m found }}
    http-request return status 200 if health !staging {{ nbsrv({apps}) gt 0 }}
    http-request return status 503 if health !staging
    use_backend first-probes if health !staging"""


def render_check_rules(site: EntrySite, local: str) -> tuple[str, str]:
    """Return the rule that lets another entry's check through to the server `local`, and the one that routes it."""
    if site.has_health_page:
        return "", ""
    is_unproven = f"{{ srv_is_up({local}) }} !{{ var({_OWN_ANSWERED}) -m found }}"
    return (
        f"\n    http-request allow if listed check !staging {is_unproven}",
        "\n    use_backend first-checks if check !staging",
    )


def render_probe_sections(site: EntrySite, router: str, app: str) -> str:
    """Return the backends of these rules.  `router` and `app` are addresses."""
    if site.has_health_page:
        return ""
    return f"""
backend first-probes
    http-request set-pathq {quote_word(mark_as_probe(site.health_path).replace("%", "%%"))}
    http-response return status 503 if {{ status 502:504 }}
    http-response set-var({_ANY_ANSWERED}) bool(true)
    http-response return status 200
    server router {router} pool-max-conn 0

backend first-checks
    http-response set-var({_ANY_ANSWERED}) bool(true)
    http-response set-var({_OWN_ANSWERED}) bool(true)
    http-response return status {site.health_status}
    server app {app} pool-max-conn 0
"""
