"""Renders the configuration of an entry's HAProxy, for versions 2.6 and 3.0.

A request passes HAProxy twice.  The frontend `https` ends TLS and sets the headers.  It then opens
a new connection to the frontend `router`, over a Unix socket, and that chooses the application.
There are two reasons:

- When an application dies during a request on a kept-alive connection, HAProxy closes the client's
  connection without an answer.  Browsers then send the request again, also a POST.  The router
  only sees new connections, so it answers 502.  Only 2.6 still closes without an answer, if the
  application leaves while a large body is on its way to it.
- A worker from before a reload can't be told about a drain.  Its requests reach the router of the
  current worker, which can.

The second pass costs much CPU, so most requests skip it.  A GET, HEAD or OPTIONS without a body goes
straight to the scheduler, if the router would send it there and this worker is the current one.  If
it gets no answer, its one retry goes to the router.  So neither reason applies to it.

Drains and maintenance are *switches*: they are in the file, and also set in the running worker.
Every other change needs a reload.
"""

import hashlib
import re
from functools import lru_cache
from ipaddress import ip_network
from typing import Final

from flightmode.errors import HaproxyRefuses
from flightmode.model.web import cloudflare
from flightmode.model.web.entry import (
    ENTRY_HEADER,
    EntryMachine,
    EntryRequests,
    entry_common_name,
    mark_as_probe,
    strip_wildcard,
)
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import ROUTER_SOCKET, HaproxyPlan
from flightmode.model.web.scheduler import PAUSED_UNTIL
from flightmode.parts.entry.haproxy.rules import probe_answers, scheduler_routes
from flightmode.parts.entry.haproxy.rules.access_log import render_access_log
from flightmode.parts.entry.haproxy.rules.answer_counts import (
    ANSWERS_SECTION,
    COUNT_RULES,
    SERVER_HEADER,
    UNANSWERED_HEADER,
    render_server_naming,
)
from flightmode.parts.entry.haproxy.rules.client_limits import (
    REQUESTS_SECTION,
    render_connection_cap,
    render_request_cap,
)
from flightmode.parts.entry.haproxy.rules.nginx_routes import (
    BODIES,
    RETURN_HEADER,
    UNSIZED_ACLS,
    WAIT_FOR_BODY,
    render_file_acls,
    render_files_route,
    render_large_body_route,
    render_nginx_sections,
    render_staging_routes,
    render_static_acl,
)
from flightmode.parts.entry.haproxy.rules.quoting import quote_socket, quote_word
from flightmode.parts.entry.haproxy.rules.staging import (
    STAGING_BACKEND,
    STAGING_HERE,
    STAGING_MARK,
    STAGING_THERE,
    render_staging_acl,
    render_staging_backends,
)

CUSTOMERS: Final = "customers"
DIRECT_CUSTOMERS: Final = "direct-customers"
"""For the requests that skip the router."""
WRITING_CUSTOMERS: Final = "writing-customers"
"""For the methods that may change something.  Such a request runs even if its client leaves at once."""
MAINTENANCE: Final = "maintenance"
APPS: Final = "apps"
LOCAL: Final = "local/app"
"""This machine's application, as the other entries use it."""
LAST_RESORT: Final = f"{APPS}/last-resort"
"""This machine's application, while it is too busy for a health check and no other is up."""
SCHEDULER_SERVERS: Final = tuple(
    f"{backend}/{scheduler_routes.SERVER}" for backend in (DIRECT_CUSTOMERS, APPS, "local")
)
"""This machine's application through its scheduler: for this entry, and for the others."""
MAINTENANCE_SWITCH: Final = "switches/maintenance"

_LEAST_BUFFER_BYTES: Final = 32768
_HEADER_BYTES: Final = 4096
_HTTP_CONNECTIONS: Final = 2000
_HTTPS_CONNECTIONS: Final = 10000
_CHECK_HEADER: Final = "X-Forwarded-Check"
"""Marks another entry's health check.  It is one of the headers that clients can't send."""
_APP_502: Final = 592
"""Stands for the application's own 502 inside an entry, so that it is not repeated."""
_TO_CUSTOMER: Final = f"http-response set-status 502 if {{ status {_APP_502} }}"
_TO_APPS: Final = f"""retries 3
    option redispatch 1
    retry-on conn-failure
    acl unanswered res.hdr({UNANSWERED_HEADER}) -m found
    http-response set-status {_APP_502} if {{ status 502 }} !unanswered
    # With tcp-ut, this ends the connections to a machine that has lost its power.
    option srvtcpka
    srvtcpka-idle 4s
    srvtcpka-intvl 2s"""
"""The rules of each backend that chooses among the machines."""
_FORWARDED: Final = (
    "^((x-(original-)?)?forwarded(-.*)?|x-(real|cluster-client)-ip|(x-)?client-ip|x-(url-)?scheme"
    "|front-end-https|proxy)$"
)
_OF_CDNS: Final = ("CF-Connecting-IP", "True-Client-IP", "Fastly-Client-IP")
"""Each CDN sets its own header, and passes on the others as its client has sent them."""
_CHALLENGE: Final = r"^/\.well-known/acme-challenge/[A-Za-z0-9_-]{1,128}$"
_CHECKED: Final = "check fastinter 500ms downinter 1s fall 2 rise 2 observe layer4 error-limit 1 on-error mark-down"
"""A failed connection marks the server down at once.  Only then does a retry go to a backup."""
_WORKS: Final = "200-399,401-499"
"""The answers of an ordinary page that works.  After another, the other machines are preferred."""
_RUNS: Final = "200-599"
"""Without the database every machine's page fails, and each must still take requests."""


@lru_cache(maxsize=4)
def render_haproxy_config(plan: HaproxyPlan) -> str:
    """Return the content of haproxy.cfg.  Raises HaproxyRefuses for a value that can't be in it."""
    return f"{_render_sections(plan, plan.wishes)}\nbackend {plan_marker_backend(plan)}\n"


@lru_cache(maxsize=4)
def plan_marker_backend(plan: HaproxyPlan) -> str:
    """Return the name of an empty backend, which shows that a worker has loaded this plan.

    It does not depend on the switches.
    """
    return f"loaded-{hashlib.sha256(_render_sections(plan, EntryRequests()).encode()).hexdigest()[:16]}"


def server_name(machine: str) -> str:
    """Return the name of that machine's application in HAProxy's statistics and commands."""
    return f"{APPS}/on.{machine}"


def map_servers_to_machines(settings: EntrySettings) -> dict[str, str]:
    """Return the machine of each server that leads to an application, by the server's name without its backend."""
    machines = {server_name(machine.name): machine.name for machine in settings.site.machines}
    machines |= dict.fromkeys((LAST_RESORT, *SCHEDULER_SERVERS), settings.machine)
    return {server.partition("/")[2]: machine for server, machine in machines.items()}


def server_weights(settings: EntrySettings, requests: EntryRequests) -> dict[str, int]:
    """Return each server's weight.  With 0 it gets no new requests, and is still checked."""
    drained = {drain.machine for drain in requests.drains}
    machines = {server_name(machine.name): machine.name for machine in settings.site.machines}
    machines[LAST_RESORT] = settings.machine
    return {server: int(machine not in drained) for server, machine in machines.items()}


def _require_safe_word(text: str) -> str:
    """Return a name or an address.  HAProxy expands `$` in addresses, even within quotes."""
    if not re.fullmatch(r"[A-Za-z0-9_.:-]+", text):
        raise HaproxyRefuses(f"{text!r} is not a name or an address")
    return text


def _format_host_port(host: str, port: int) -> str:
    return f"[{_require_safe_word(host)}]:{port}" if ":" in host else f"{_require_safe_word(host)}:{port}"


def _quote_state_file(plan: HaproxyPlan, name: str) -> str:
    return quote_word(f"{plan.setup.settings.state_dir}/{name}")


def _router_socket(settings: EntrySettings) -> str:
    return quote_socket(settings, ROUTER_SOCKET)


def _render_binds(plan: HaproxyPlan, port: int, options: str = "") -> str:
    listen = plan.setup.settings.listen
    places = [_format_host_port(listen or "0.0.0.0", port)]
    if not listen and plan.setup.has_ipv6:
        places.append(f"[::]:{port} v6only")
    return "\n    ".join(f"bind {place} {options}".rstrip() for place in places)


def _render_sections(plan: HaproxyPlan, switches: EntryRequests) -> str:
    settings = plan.setup.settings
    if settings.machine not in (machine.name for machine in settings.site.machines):
        raise HaproxyRefuses(f"{settings.machine!r} is not one of the entry's machines")
    if not settings.site.domains:
        raise HaproxyRefuses("the entry has no domain")
    return "\n".join(
        (
            _render_defaults(plan),
            _render_http_frontend(plan),
            _render_https_frontend(plan),
            REQUESTS_SECTION,
            ANSWERS_SECTION,
            _render_router_backends(plan, switches),
            _render_direct_backend(settings),
            _render_app_backends(plan, switches),
            scheduler_routes.render_scheduler_sections(settings, APPS, "local"),
            _render_peer_frontend(plan),
            _render_staging(plan),
            render_nginx_sections(settings, _TO_CUSTOMER, APPS, "local", STAGING_HERE, STAGING_THERE),
        )
    )


def _render_defaults(plan: HaproxyPlan) -> str:
    site = plan.setup.settings.site
    page = (
        f"content-type 'text/html; charset=utf-8' file {_quote_state_file(plan, plan.setup.page)}"
        " hdr Cache-Control no-store"
    )
    return f"""# Made by flightmode-entry.service, which overwrites changes.
global
    # The limits of the frontends leave room for the router's connections.
    maxconn 40000
    no strict-limits
    # Never share a port with another HAProxy.
    noreuseport
    max-spread-checks 100ms
    # One WebSocket would keep a worker from before a reload, and its memory, for ever.
    hard-stop-after 24h
    # The maintenance page must fit into one buffer.
    tune.bufsize {max(_LEAST_BUFFER_BYTES, plan.setup.page_bytes + 2 * _HEADER_BYTES)}
    tune.maxrewrite {_HEADER_BYTES}
    ssl-default-bind-options ssl-min-ver TLSv1.2
    ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20
    ssl-load-extra-files none

defaults
    mode http
    timeout connect 2s
    timeout http-request 15s
    timeout http-keep-alive 20s
    timeout client {round(site.timeout_s * 1000) + 15000}ms
    timeout server {round(site.timeout_s * 1000)}ms
    timeout tunnel 24h
    timeout client-fin 30s
    timeout server-fin 30s
    # After a reload, a client may be sending a request on a connection that looks idle.
    option idle-close-on-response
    # HAProxy watches for a client's close only if the frontend has this option, which it can only inherit.
    {"option" if site.has_scheduler else "no option"} abortonclose
    # With `pool-max-conn 0`, this gives each request a connection of its own.
    http-reuse always
    retries 0
    http-error status 503 {page} hdr Retry-After {site.retry_after_s} hdr {UNANSWERED_HEADER} 1
    # The request may have run, so these two don't invite the client to repeat it.
    http-error status 502 {page} hdr {UNANSWERED_HEADER} 1
    http-error status 504 {page}
"""


def _render_acme_challenge(plan: HaproxyPlan) -> str:
    if not plan.thumbprint or plan.setup.settings.site.has_own_certificate:
        return "# There is no ACME account."
    return (
        "http-request return status 200 content-type text/plain"
        f" lf-string '%[path,field(4,/)].{_require_safe_word(plan.thumbprint)}'"
        f" if {{ path_reg {quote_word(_CHALLENGE)} }}"
    )


def _render_http_frontend(plan: HaproxyPlan) -> str:
    site = plan.setup.settings.site
    port = "" if site.https_port == 443 else f":{site.https_port}"
    return f"""frontend http
    {_render_binds(plan, site.http_port)}
    maxconn {_HTTP_CONNECTIONS}
    {_render_trusted_acl(plan)}
    {render_connection_cap(plan.setup.settings, _HTTP_CONNECTIONS / _HTTPS_CONNECTIONS)}
    option httpclose
    {_render_acme_challenge(plan)}
    http-request replace-header Host '^(.*?)(:[0-9]*)?$' '\\1{port}'
    http-request redirect scheme https code 301 if METH_GET
    http-request redirect scheme https code 308
"""


def _render_https_frontend(plan: HaproxyPlan) -> str:
    settings = plan.setup.settings
    site = plan.setup.settings.site
    # Only a reload makes HAProxy ask its HTTP/2 clients to leave, so this is not a switch.
    is_withdrawn = settings.machine in plan.wishes.withdrawn_machines
    alpn = "http/1.1" if is_withdrawn else "h2,http/1.1"
    # During maintenance, customers must not get through to a health path that is the home page.
    only_probes = " probe" if site.probe_path == "/" else ""
    answers = probe_answers.render_probe_answers(site, APPS, _app_servers(settings), LAST_RESORT, LOCAL)
    return f"""frontend https
    {_render_binds(plan, site.https_port, f"ssl crt {_quote_state_file(plan, plan.certificate)} alpn {alpn}")}
    maxconn {_HTTPS_CONNECTIONS}
    option {"httpclose" if is_withdrawn else "http-keep-alive"}
    option clitcpka
    clitcpka-idle 60s
    {_render_trusted_acl(plan)}
    {render_connection_cap(settings)}{_render_worker_rules(plan)}
    {render_access_log(settings)}
    {render_request_cap(settings)}
    {UNSIZED_ACLS}
    # A slow client must not occupy one of the application's workers.
    {WAIT_FOR_BODY}
    {_render_acme_challenge(plan)}
    {_render_header_rules(plan)}
    http-after-response del-header {UNANSWERED_HEADER}
    http-after-response del-header {SERVER_HEADER}
    {render_staging_acl(settings.staging, plan.closed_names, site.domains)}
    acl probe req.fhdr(user-agent) -m beg Flightmode-probe
    acl health pathq -m str -- {quote_word(site.probe_path)}
    # A CDN may replace the User-Agent, or answer a probe with what a customer got.
    http-request set-var(txn.may_be_probe) bool(1) if probe || health
    http-after-response set-header {ENTRY_HEADER} 1 if {{ var(txn.may_be_probe) -m found }}{answers}
    use_backend {STAGING_BACKEND} if staging
    acl in_maintenance srv_is_up({MAINTENANCE_SWITCH})
    acl in_maintenance date,sub({PAUSED_UNTIL}) -m int lt 0
    use_backend {BODIES} if has_body !sized !in_maintenance
    use_backend probes if METH_GET health{only_probes}
    use_backend probes if probe !in_maintenance
    use_backend {MAINTENANCE} if in_maintenance
    use_backend {WRITING_CUSTOMERS} unless {{ method GET HEAD OPTIONS }}
    {_render_direct_choice(settings)}
    default_backend {CUSTOMERS}
"""


def _render_direct_choice(settings: EntrySettings) -> str:
    """A worker from before a reload is `stopping`.  HAProxy can't repeat a request with a large body."""
    if not settings.site.has_scheduler:
        return "# Without the scheduler, every request passes the router."
    own = server_name(settings.machine)
    return f"""{render_static_acl(settings)}
    use_backend {DIRECT_CUSTOMERS} if !sized !static !{{ stopping }} \
{{ srv_is_up({own}) }} {{ srv_uweight({own}) gt 0 }} {scheduler_routes.render_can_schedule(settings.site)}"""


def _render_trusted_acl(plan: HaproxyPlan) -> str:
    site = plan.setup.settings.site
    try:
        networks = [str(ip_network(proxy, strict=False)) for proxy in site.trusted_proxies]
    except ValueError as wrong:
        raise HaproxyRefuses(f"entry.trusted_proxies: {wrong}") from None
    # A line has at most 64 words, so each network gets its own.
    trusted = "\n    ".join(f"acl trusted src {network}" for network in networks)
    return trusted or "acl trusted always_false"


def _render_worker_rules(plan: HaproxyPlan) -> str:
    """Give all Workers of Cloudflare's other customers one address, before any rule reads the client's.

    Anybody can run a Worker.  It connects from Cloudflare's networks, and writes its own X-Forwarded-For.
    Cloudflare names the Worker's zone in CF-Worker.
    """
    site = plan.setup.settings.site
    trusted = [ip_network(network, strict=False) for network in site.trusted_proxies]
    shared = [network for network in cloudflare.NETWORKS if any(map(ip_network(network).overlaps, trusted))]
    if not shared:
        return ""
    names = [strip_wildcard(domain).split(".") for domain in site.domains]
    zones = sorted({".".join(labels[start:]) for labels in names for start in range(len(labels) - 1)})
    rename = f"http-request set-header X-Forwarded-For {cloudflare.WORKER_ADDRESS} if trusted cloudflare"
    rules = (
        *(f"acl cloudflare src {network}" for network in shared),
        "acl own_worker always_false",
        *(f"acl own_worker req.fhdr(cf-worker) -i -m str {_require_safe_word(zone)}" for zone in zones),
        f"{rename} {{ req.fhdr_cnt(cf-worker) eq 1 }} !own_worker",
        f"{rename} {{ req.fhdr_cnt(cf-worker) gt 1 }}",
    )
    return "".join(f"\n    {rule}" for rule in rules)


def _render_header_rules(plan: HaproxyPlan) -> str:
    site = plan.setup.settings.site
    of_cdns = "\n    ".join(
        f"http-request del-header {header} unless trusted\n"
        f"    http-request replace-header {header} .* %[var(txn.client)]"
        for header in _OF_CDNS
    )
    return f"""acl websocket req.hdr(upgrade) -i websocket
    http-request deny deny_status 400 if {{ req.fhdr(host),length gt 260 }}
    http-request set-var(txn.client) src
    http-request set-var(txn.client) req.hdr_ip(x-forwarded-for,-1) if trusted
    # WSGI servers read X_Forwarded_For as X-Forwarded-For.
    option http-restrict-req-hdr-names delete
    http-request del-header {quote_word(_FORWARDED)} -m reg
    {of_cdns}
    # A later proxy removes the headers that Connection names.  An upgrade to HTTP/2 would carry
    # requests past these rules.
    http-request del-header Connection
    http-request del-header Upgrade unless websocket
    http-request set-header Upgrade websocket if websocket
    http-request set-header Connection upgrade if websocket
    http-request set-header X-Forwarded-For %[var(txn.client)]
    http-request set-header X-Real-IP %[var(txn.client)]
    http-request set-header X-Forwarded-Proto https
    http-request set-header X-Forwarded-Host %[req.fhdr(host)]
    http-request set-header X-Forwarded-Port {site.https_port}"""


def _render_router_backends(plan: HaproxyPlan, switches: EntryRequests) -> str:
    settings = plan.setup.settings
    route = f"""timeout server {round(settings.site.timeout_s * 1000) + 15000}ms
    # Only the backends of the frontend `https` repeat a request which an application may have seen.
    retries 1
    retry-on conn-failure 502
    http-request disable-l7-retry unless {{ method GET HEAD OPTIONS }}
    {_TO_CUSTOMER}
    # Only a stopping HAProxy has no router.  Close without an answer, so that the client
    # sends the request to another entry.
    errorfile 503 /dev/null
    server router {_router_socket(settings)} pool-max-conn 0"""
    return f"""backend {CUSTOMERS}
    {route}
    {COUNT_RULES}

backend {WRITING_CUSTOMERS}
    no option abortonclose
    {route}
    {COUNT_RULES}
    {render_large_body_route(settings)}

# The same way, but these requests are not counted.
backend probes
    {route}

backend {MAINTENANCE}
    http-request deny deny_status 503

# Nothing connects to this server.  Its state is the switch.
backend switches
    server maintenance 127.0.0.1:1{" disabled" if switches.maintenance is None else ""}

frontend router
    bind {_router_socket(settings)} mode 600
    # Static files come from the machine whose application would get the request.
    acl own_up srv_is_up({server_name(settings.machine)})
    acl own_up srv_is_up({LOCAL})
    acl own_up {scheduler_routes.IS_HELD.strip("{ }")}
    acl own_drained srv_uweight({server_name(settings.machine)}) eq 0
    {render_file_acls(settings)}
    {render_server_naming("METH_GET static")}
    {render_files_route(" own_up !own_drained")}
    default_backend {APPS}
"""


def _render_direct_backend(settings: EntrySettings) -> str:
    site = settings.site
    if not site.has_scheduler:
        return ""
    scheduler = scheduler_routes.SERVER
    app = _format_host_port(settings.app_host, site.port)
    return f"""backend {DIRECT_CUSTOMERS}
    timeout server {round(site.timeout_s * 1000) + 15000}ms
    # The scheduler closes without an answer if the application does.  The retry goes to the router.
    retries 1
    retry-on conn-failure empty-response junk-response
    option redispatch 1
    http-response set-header {SERVER_HEADER} {scheduler} if {{ srv_name {scheduler} }}
    http-response del-header {SERVER_HEADER} if {{ status 503 }} {{ res.hdr({UNANSWERED_HEADER}) -m found }}
    {_TO_CUSTOMER}
    {COUNT_RULES}
    {scheduler_routes.render_direct_route(settings, APPS, app)}
    server router {_router_socket(settings)} pool-max-conn 0
"""


def _render_health_check(settings: EntrySettings, of_ordinary_page: str) -> str:
    site = settings.site
    host = quote_word(site.host.replace("%", "%%"))
    path = site.health_path if site.has_health_page else mark_as_probe(site.health_path)
    return f"""option httpchk
    http-check send meth GET uri {quote_word(path)} ver HTTP/1.1 hdr Host {host} \
hdr X-Forwarded-Proto https hdr User-Agent Flightmode-probe hdr {_CHECK_HEADER} 1
    http-check expect status {site.health_status if site.has_health_page else of_ordinary_page}"""


def _other_machines(settings: EntrySettings) -> tuple[EntryMachine, ...]:
    """Return the other machines, beginning after this one, so that each has another backup."""
    machines = settings.site.machines
    at = [machine.name for machine in machines].index(settings.machine)
    return (*machines[at + 1 :], *machines[:at])


def _app_servers(settings: EntrySettings) -> tuple[str, ...]:
    return tuple(server_name(machine.name) for machine in settings.site.machines)


def _render_app_backends(plan: HaproxyPlan, switches: EntryRequests) -> str:
    settings = plan.setup.settings
    weight = server_weights(plan.setup.settings, switches)
    app = _format_host_port(settings.app_host, settings.site.port)

    def server(name: str, address: str, options: str) -> str:
        return f"server {_require_safe_word(name.partition('/')[2])} {address} weight {weight[name]} {options}"

    # The checks' handshakes are most of an idle entry's work.  TLS 1.2 halves their cost.
    servers = [
        server(
            server_name(machine.name),
            _format_host_port(machine.host, settings.site.peer_port),
            f"backup {_CHECKED} inter 10s init-addr libc,none tcp-ut 8s ssl-max-ver TLSv1.2"
            f" {_render_peer_tls_options(plan, machine.name)}",
        )
        for machine in _other_machines(settings)
    ]
    lines = "\n    ".join(
        (
            server(server_name(settings.machine), app, f"{_CHECKED} inter 3s pool-max-conn 0"),
            *servers,
            server(LAST_RESORT, app, f"backup track {LOCAL} pool-max-conn 0"),
        )
    )
    check_end = probe_answers.render_shared_check_end(settings.site, _app_servers(settings))
    others = [server_name(machine.name) for machine in _other_machines(settings)]
    choice = scheduler_routes.render_own_machine_choice(server_name(settings.machine), LOCAL, others)
    return f"""backend {APPS}
    balance roundrobin
    {_TO_APPS}
    timeout check 5s
    {_render_health_check(settings, _WORKS)}{check_end}
    {lines}
    {scheduler_routes.render_scheduler_route(settings, APPS, app, choice)}
"""


def _render_peer_tls_options(plan: HaproxyPlan, machine: str) -> str:
    """HAProxy also accepts the common name for `verifyhost`, and that names the machine."""
    return (
        f"ssl crt {_quote_state_file(plan, plan.setup.peer_certificate)} verify required"
        f" ca-file {_quote_state_file(plan, plan.setup.peer_authority)}"
        f" verifyhost {_require_safe_word(entry_common_name(machine))} alpn http/1.1"
    )


def _render_staging(plan: HaproxyPlan) -> str:
    settings = plan.setup.settings
    local = ""
    peer = ""
    staging = settings.staging
    if staging is not None:
        _require_safe_word(staging.domain + staging.digest)
        for machine in _other_machines(settings):
            if machine.name == staging.machine:
                address = _format_host_port(machine.host, settings.site.peer_port)
                peer = f"{address} init-addr libc,none {_render_peer_tls_options(plan, machine.name)}"
        local = "" if peer else _format_host_port(settings.app_host, staging.port)
    returns_to = STAGING_THERE if peer else STAGING_HERE
    to_nginx = render_staging_routes(settings, returns_to, has_files=not peer)
    return render_staging_backends(staging, local, peer, _CHECK_HEADER, to_nginx)


def _render_revocations(settings: EntrySettings) -> str:
    """A revocation list would expire, and HAProxy would need one from each CA.  Plain numbers have neither fault."""
    serials = (serial.to_bytes((serial.bit_length() + 7) // 8 or 1).hex() for serial in settings.revoked)
    acls = "".join(f"\n    acl revoked ssl_c_serial -m bin {serial}" for serial in serials)
    return acls and f"{acls}\n    http-request deny deny_status 403 if revoked"


def _render_peer_frontend(plan: HaproxyPlan) -> str:
    settings = plan.setup.settings
    site = plan.setup.settings.site
    tls = (
        f"ssl crt {_quote_state_file(plan, plan.setup.peer_certificate)} verify required"
        f" ca-file {_quote_state_file(plan, plan.setup.peer_authority)} alpn http/1.1"
    )
    listed = "\n    ".join(
        f"acl listed ssl_c_s_dn(cn) -m str {_require_safe_word(entry_common_name(machine.name))}"
        for machine in site.machines
    )
    app = _format_host_port(settings.app_host, site.port)
    is_up = f"listed check !staging {{ srv_is_up({LOCAL}) }}"
    choice = (
        f"http-request set-var(txn.elsewhere) bool(1) unless {{ srv_is_up({LOCAL}) }} || {scheduler_routes.IS_HELD}"
    )
    return f"""# The other entries reach only this machine's application, so no request can loop.
frontend peers
    {_render_binds(plan, site.peer_port, tls)}
    maxconn 5000
    # The sender closes idle connections first, so none closes under a request.
    timeout http-keep-alive 120s
    {listed}{_render_revocations(settings)}
    acl check req.hdr({_CHECK_HEADER}) -m found
    acl staging req.hdr({_CHECK_HEADER}) -m str {STAGING_MARK}{probe_answers.render_unchecked_peer_answer(site, is_up)}
    http-request return status {site.health_status} if {is_up} || listed check !staging {scheduler_routes.IS_HELD}
    http-request return status 503 if check !staging
    http-request deny deny_status 403 unless listed
    # What comes back from nginx must not go to another entry again.
    http-request set-header {RETURN_HEADER} local unless staging
    use_backend {STAGING_HERE} if staging
    {render_file_acls(settings)}
    {render_files_route()}
    default_backend local

# This check is patient.  During a failover all workers may wait for the database, and
# customers should wait with them.
backend local
    http-request del-header {RETURN_HEADER}
    timeout check {round(site.timeout_s * 1000)}ms
    {_render_health_check(settings, _RUNS)}{probe_answers.render_own_check_end(site)}
    # Only a failed connection to the scheduler has another server to go to.
    retries {int(site.has_scheduler)}
    option redispatch 1
    server app {app} {_CHECKED} inter 5s pool-max-conn 0
    {scheduler_routes.render_scheduler_route(settings, "local", app, choice)}
"""
