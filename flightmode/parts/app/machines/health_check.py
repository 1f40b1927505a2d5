"""Waits until the application on this machine is healthy: its page answers, and its units stay up.

`unit_scripts.check_health` sends this file to the machine, where the system's Python runs `main`.  So it imports only
the standard library.  If the application does not become healthy, it prints why, and exits with `UNHEALTHY`.  After a
switch, it also names the page's stylesheets and scripts that nothing serves.
"""

import http.client
import json
import os
import posixpath
import re
import string
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass, field
from html.parser import HTMLParser
from itertools import takewhile
from pathlib import Path
from urllib.parse import quote, unquote, urljoin, urlsplit

UNHEALTHY = 3
TIMED_OUT = "after "
"""Begins the output if the time has run out, and no unit has crashed."""
UNCHECKED = "unchecked: "
"""Begins a line that names a singleton which could not start, and so was not checked."""
UNSERVED = "unserved: "
"""Begins a line that names a stylesheet or script of the page which customers would not get."""
_ASSETS_S = 3.0
"""The time for the page and all its files.  A file that has not answered by then counts as served."""
_MOST_ASSETS = 40
_MAY_BE_HASHED = re.compile(r"(?=[\w-]*[0-9A-Z])[\w-]{8}")
"""Matches what may be a content hash in a URL.  A cached page may name the hashed files of earlier releases."""
_PAGE_BYTES = 2**20
_POLL_S = 0.2
_ANSWER_S = 5.0
_LOG_LINES = 40
_LINES_AFTER_CAUSE = 10
_ACCESS_LINE = re.compile(r'"[A-Z]+ /\S*(?: HTTP/[\d.]+)?" \d{3}\b|\bHTTP [A-Z]+ /\S* \d{3}\b|\bmethod=[A-Z]+ path=')
_TRACEBACK = "Traceback (most recent call last):"
_EXCEPTION = re.compile(r"[A-Za-z_][\w.]*(?::|$)")
_CONSEQUENCE = re.compile(r"gunicorn\.errors\.HaltServer|SystemExit|KeyboardInterrupt|asyncio\.[\w.]*CancelledError")
"""The exceptions with which a server merely stops, after the one that says why."""
_REDIRECTS = 8
_CRASHES = 2
"""After this many crashes, the check fails at once.  A single one may come from a failover."""
_LEASE_WITHIN_S = 130.0
"""A singleton (a worker in `app.run_once`) gets a free lease within this time (`model/app/worker_lease.py`)."""
_SETTLED_LEASES = ("lease: here", "lease: elsewhere", "lease: unknown")
"""The statuses of a singleton that pass.  `unknown` means that it can't ask for the lease, whatever its release."""
_ENTRYPOINT_WATCHER = "entrypoint-wait"
"""A unit has a process of this name until its image's ENTRYPOINT has started the command (`run_image.py`)."""
_TCP_LISTEN = "0A"
_LOOPBACK_LISTENERS = ("00000000", "0100007F", "0" * 32, "0000000000000000FFFF00000100007F")
"""The addresses in /proc/net/tcp and tcp6 that get a connection to 127.0.0.1."""


@dataclass(frozen=True)
class AppHealthCheck:
    """What healthy means."""

    port: int
    host: str
    path: str
    status: int | None
    """The expected status.  It is None for an ordinary page, which fails on 400 and 5xx."""
    units: list[str]
    """The web server's unit, and then the workers'.  Empty if they are not Flightmode's."""
    within_s: float
    steady_s: float
    """How long the same processes must stay up."""
    checks_assets: bool = False
    """Whether the page's stylesheets and scripts are fetched too."""
    static_tree: str = ""
    """The folder from which the entry serves the URLs that begin with one of `static_prefixes`."""
    static_prefixes: list[str] = field(default_factory=list)
    takes_any_answer: bool = False
    """Whether the web server must only have started.  Its page may report the workers, which wait for that."""
    defers_wait_to: str = ""
    """A file through which a later check waits for the rest of `steady_s`, unless a unit has crashed already."""
    resumes_wait_from: str = ""
    """Such a file.  The time since then counts if the same processes still run."""


@dataclass(frozen=True)
class _Answer:
    status: int
    target: str
    """The path of a redirect within the site."""
    html: str
    """The start of the body, if that is HTML and was asked for."""


def main() -> None:
    """The arguments are the `AppHealthCheck` as JSON, and the Unix time from which a failed unit's log is printed."""
    check = AppHealthCheck(**json.loads(sys.argv[1]))
    problem, failed_unit = wait_until_healthy(check)
    if problem:
        print(problem)
        if failed_unit:
            _print_log(failed_unit, sys.argv[2])
        sys.exit(UNHEALTHY)
    for unit in check.units[1:]:
        if _read_unit_state(unit).get("StatusText") == "lease: unknown":
            print(f"{UNCHECKED}{unit}")
    if check.checks_assets:
        for sentence in list_unserved_assets(check):
            print(f"{UNSERVED}{sentence}")


def _print_log(unit: str, since: str) -> None:
    with suppress(subprocess.CalledProcessError):
        # With --since, the option -n of Debian 12's journalctl keeps the first lines.
        log = _read_command_output("journalctl", "--quiet", "--output=cat", f"--since=@{since}", "-u", unit)
        print("\n".join(excerpt_log(log)))


def excerpt_log(log: str) -> list[str]:
    """Return the last exception, and then its traceback.  Without one, return the last lines.

    The access log is left out.  The check's own requests fill it, and would push the cause out of view.
    """
    lines = [line for line in log.splitlines() if not _ACCESS_LINE.search(line)]
    cause = None
    start = None
    for number, line in enumerate(lines):
        if line.endswith(_TRACEBACK):
            start = number if start is None else start
        elif start is not None and _EXCEPTION.match(line):
            cause = cause if _CONSEQUENCE.match(line) else (start, number)
            start = None
    if cause is None:
        return lines[-_LOG_LINES:]
    first, last = cause
    # The line before a traceback often names the request, and a message may have several lines.
    following = takewhile(lambda line: not line.endswith(_TRACEBACK), lines[last + 1 : last + 1 + _LINES_AFTER_CAUSE])
    excerpt = [*lines[max(0, first - 1) : last + 1], *following]
    return [f"Cause: {lines[last]}", *excerpt[-_LOG_LINES:]]


def wait_until_healthy(check: AppHealthCheck) -> tuple[str, str]:
    """Return why the application is not healthy, and the unit at fault.  Both are empty if it is healthy."""
    began_s = time.monotonic()
    lease_awaited_s = began_s
    first_states = {unit: _read_unit_state(unit) for unit in check.units}
    states = first_states
    steady_since_s, previous_runs = _read_deferred_wait(check) or (began_s, _identify_runs(states))
    while True:
        problem, failed_unit = _find_unstarted_command(check.units)
        counted_from_s = began_s
        if problem:
            steady_since_s = time.monotonic()
            # A singleton enters its image only when it has the lease.
            counted_from_s = lease_awaited_s
        else:
            problem, failed_unit = _find_health_problem(check, states)
        within_s = check.within_s
        if not problem:
            problem, failed_unit = _find_unsettled_lease(check, states)
            within_s += _LEASE_WITHIN_S
            if problem:
                lease_awaited_s = time.monotonic()
        if _identify_runs(states) != previous_runs:
            steady_since_s = time.monotonic()
        previous_runs = _identify_runs(states)
        crashes = {unit: int(states[unit]["NRestarts"]) - int(first_states[unit]["NRestarts"]) for unit in states}
        for unit, state in states.items():
            if crashes[unit] >= _CRASHES or state["ActiveState"] == "failed":
                return f"{unit} keeps exiting", unit
            if state["ActiveState"] == "inactive":
                return f"{unit} has stopped", unit
        now_s = time.monotonic()
        may_defer_wait = bool(check.defers_wait_to) and not any(crashes.values())
        if not problem and (may_defer_wait or now_s - steady_since_s >= check.steady_s):
            if check.defers_wait_to:
                Path(check.defers_wait_to).write_text(json.dumps([steady_since_s, previous_runs]))
            return "", ""
        if problem and now_s - counted_from_s >= within_s:
            return f"{TIMED_OUT}{within_s:g} s, {problem}", failed_unit
        time.sleep(_POLL_S)
        states = {unit: _read_unit_state(unit) for unit in check.units}


def _read_deferred_wait(check: AppHealthCheck) -> tuple[float, dict[str, str]] | None:
    """Return since when an earlier check has seen which runs.  A boot deletes the file, so the clock is the same."""
    if not check.resumes_wait_from or not os.path.exists(check.resumes_wait_from):
        return None
    steady_since_s, runs = json.loads(Path(check.resumes_wait_from).read_text())
    return steady_since_s, runs


def _identify_runs(states: dict[str, dict[str, str]]) -> dict[str, str]:
    """Return a value that changes whenever a command starts.  A singleton keeps its pid when it gets the lease."""
    return {unit: f"{state['MainPID']} {state.get('StatusText') == 'lease: here'}" for unit, state in states.items()}


def _find_unsettled_lease(check: AppHealthCheck, states: dict[str, dict[str, str]]) -> tuple[str, str]:
    """Find a singleton that no machine runs yet.  It may start here soon, and then crash."""
    for unit in check.units[1:]:
        # Only a singleton's unit has this setting (`render_lease_lines` in `provision/units.py`).
        is_singleton = states[unit].get("NotifyAccess") == "all"
        if is_singleton and states[unit]["StatusText"] not in _SETTLED_LEASES:
            return f"no machine has the lease of {unit}: see `flightmode explain FM848`", unit
    return "", ""


def _find_unstarted_command(units: list[str]) -> tuple[str, str]:
    """Find a unit whose image's ENTRYPOINT runs something else, such as the web server.  It would look healthy."""
    for comm_file in Path("/proc").glob("[0-9]*/comm"):
        with suppress(OSError):
            if comm_file.read_bytes().strip() != _ENTRYPOINT_WATCHER.encode():
                continue
            cgroup = comm_file.with_name("cgroup").read_text()
            for unit in units:
                if f"/{unit}" in cgroup:
                    return f"the image's ENTRYPOINT has not started the command of {unit}", unit
    return "", ""


def _find_health_problem(check: AppHealthCheck, states: dict[str, dict[str, str]]) -> tuple[str, str]:
    for unit, state in states.items():
        if state["SubState"] != "running":
            return f"{unit} does not run", unit
    web_unit = check.units[0] if check.units else ""
    if problem := _probe_health_page(check):
        return problem, web_unit
    if web_unit and _list_listening_sockets(check.port) - _list_process_sockets(states[web_unit]["MainPID"]):
        return f"another program than {web_unit} listens on port {check.port}", web_unit
    return "", ""


def _probe_health_page(check: AppHealthCheck) -> str:
    """Return what is wrong with the page.  Follows redirects within the site, because a login page may be broken."""
    path = check.path
    cookies = dict[str, str]()
    for _ in range(_REDIRECTS):
        request = f"GET {path} at 127.0.0.1:{check.port} (Host: {check.host})"
        try:
            answer = _get_page(check, path, cookies)
        except (OSError, ValueError, http.client.HTTPException) as failure:
            return f"{request} fails: {getattr(failure, 'strerror', None) or failure}"
        status = answer.status
        # A 502 comes from the image's own nginx, whose application has not started yet.
        if check.takes_any_answer and status != 502:
            return ""
        if check.status is not None:
            return "" if status == check.status else f"{request} answers {status}, not {check.status}"
        if status == 400:
            return f"{request} answers 400: is {check.host} among the application's allowed hosts?"
        if status >= 500:
            return f"{request} answers {status}"
        if not answer.target:
            return ""
        path = answer.target
    return f"{request} redirects in a circle: the application must trust X-Forwarded-Proto"


def _get_page(check: AppHealthCheck, path: str, cookies: dict[str, str], html_bytes: int = 0) -> _Answer:
    """Send one request, and add the answer's cookies to `cookies`."""
    headers = {"Host": check.host, "X-Forwarded-Proto": "https", "User-Agent": "Flightmode-probe"}
    if cookies:
        headers["Cookie"] = "; ".join(cookies.values())
    with closing(http.client.HTTPConnection("127.0.0.1", check.port, timeout=_ANSWER_S)) as connection:
        connection.request("GET", path, headers=headers)
        with connection.getresponse() as answer:
            is_html = answer.headers.get_content_type() == "text/html"
            body = answer.read(html_bytes) if is_html and html_bytes else b""
    for cookie in answer.headers.get_all("Set-Cookie", ()):
        cookies[cookie.partition("=")[0]] = cookie.partition(";")[0]
    location = answer.getheader("Location") if 300 <= answer.status < 400 else None
    target = _find_own_path(check, urljoin(f"https://{check.host}{path}", location), "latin-1") if location else ""
    return _Answer(answer.status, target, body.decode(errors="replace"))


def _find_own_path(check: AppHealthCheck, url: str, encoding: str) -> str:
    """Return the path and query of a URL within the site, or else an empty text."""
    parts = urlsplit(url)
    if parts.hostname != check.host:
        return ""
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return quote(target, safe=string.punctuation, encoding=encoding)


class _AssetParser(HTMLParser):
    """Collects the URLs of a page's stylesheets and scripts."""

    def __init__(self, page_url: str) -> None:
        super().__init__()
        self._base_url = page_url
        self.urls: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: (value or "").strip() for name, value in attrs}
        kind = values.get("type", "").lower()
        is_script = tag == "script" and (kind in ("", "module") or "javascript" in kind)
        is_stylesheet = tag == "link" and "stylesheet" in values.get("rel", "").lower().split()
        reference = values.get("src" if is_script else "href")
        if not reference:
            return
        # A browser skips a malformed URL too.
        with suppress(ValueError):
            url = urljoin(self._base_url, reference)
            if tag == "base":
                self._base_url = url
            elif (is_script or is_stylesheet) and urlsplit(url).port is None:
                self.urls.append(url)


def list_unserved_assets(check: AppHealthCheck) -> list[str]:
    """Return a sentence for each stylesheet or script of the page that neither the entry nor the application serves."""
    unserved: list[str] = []
    # A socket's timeout does not end a body that trickles.
    fetcher = threading.Thread(target=_fetch_assets, args=(check, unserved), daemon=True)
    fetcher.start()
    fetcher.join(_ASSETS_S)
    return list(unserved)


def _fetch_assets(check: AppHealthCheck, unserved: list[str]) -> None:
    cookies = dict[str, str]()
    page_path, page = _follow_redirects(check, check.path, cookies, _PAGE_BYTES)
    if page is None or page.status != 200:
        return
    parser = _AssetParser(f"https://{check.host}{page_path}")
    # Python's parser gives up at some malformed declarations.  The files before them still count.
    with suppress(AssertionError):
        parser.feed(page.html)
    paths = dict.fromkeys(_find_own_path(check, url, "utf-8") for url in parser.urls)
    own_files = _read_own_static_files(check)
    for path in [path for path in paths if path and not _is_lasting_file(check, path, own_files)][:_MOST_ASSETS]:
        _, answer = _follow_redirects(check, path, cookies, 100)
        if answer is None:
            continue
        if answer.status >= 400 and answer.status != 429:
            unserved.append(f"{path} answers {answer.status}")
        elif answer.status == 200 and answer.html.lstrip().startswith("<"):
            unserved.append(f"{path} answers with an HTML page")


def _follow_redirects(
    check: AppHealthCheck, path: str, cookies: dict[str, str], html_bytes: int
) -> tuple[str, _Answer | None]:
    """Return the last path and its answer.  Without an answer nothing is known, and the health check judges that."""
    for _ in range(_REDIRECTS):
        try:
            answer = _get_page(check, path, cookies, html_bytes)
        except (OSError, ValueError, http.client.HTTPException):
            break
        if not answer.target or _is_static_file(check, answer.target):
            return path, answer
        path = answer.target
    return path, None


def _is_static_file(check: AppHealthCheck, path: str) -> bool:
    """Whether the entry has this file.  It passes all other requests to the application."""
    return path.startswith(tuple(check.static_prefixes)) and os.path.isfile(check.static_tree + _decode_path(path))


def _is_lasting_file(check: AppHealthCheck, path: str, own_files: set[str] | None) -> bool:
    """Whether the entry has this file, and not merely an earlier release's copy, which a later deploy deletes."""
    file = _decode_path(path)
    is_leftover = own_files is not None and file not in own_files and not _MAY_BE_HASHED.search(file)
    return _is_static_file(check, path) and not is_leftover


def _read_own_static_files(check: AppHealthCheck) -> set[str] | None:
    """Return the current release's URLs in the catalog of `release/static/static_store.py`, or None if unknown."""
    store = Path(check.static_tree).parent
    current = (store.parent / "current").resolve().name
    try:
        catalog = json.loads((store / "catalog").read_bytes())
    except (OSError, ValueError):
        return None
    return next((set(entry["files"]) for entry in catalog if entry["release"] == current), None)


def _decode_path(path: str) -> str:
    return posixpath.normpath(unquote(path.partition("?")[0]))


def _read_unit_state(unit: str) -> dict[str, str]:
    properties = "ActiveState,SubState,MainPID,NRestarts,NotifyAccess,StatusText"
    output = _read_command_output("systemctl", "show", f"--property={properties}", unit)
    return dict(line.split("=", 1) for line in output.splitlines())


def _list_listening_sockets(port: int) -> set[str]:
    tables = (table for table in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")) if table.exists())
    rows = (line.split() for table in tables for line in table.read_text().splitlines()[1:])
    local = {f"{address}:{port:04X}" for address in _LOOPBACK_LISTENERS}
    return {f"socket:[{row[9]}]" for row in rows if row[1] in local and row[3] == _TCP_LISTEN}


def _list_process_sockets(pid: str) -> set[str]:
    """Return the open files of a process and its descendants.  Any may vanish meanwhile."""
    children: dict[str, list[str]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parent = stat.read_bytes().rpartition(b")")[2].split()[1].decode()
            children.setdefault(parent, []).append(stat.parent.name)
    family = [pid]
    open_files = set()
    for member in family:
        family.extend(children.get(member, ()))
        with suppress(OSError):
            for descriptor in os.listdir(f"/proc/{member}/fd"):
                with suppress(OSError):
                    open_files.add(os.readlink(f"/proc/{member}/fd/{descriptor}"))
    return open_files


def _read_command_output(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout.decode(errors="replace")


if __name__ == "__main__":
    main()
