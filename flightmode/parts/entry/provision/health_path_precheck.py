"""Refuses new settings of an entry with which a healthy application would count as down.  Pure.

A wrong port, health path or first domain would put the maintenance page on all machines.
"""

from shlex import join
from typing import Final

_PROGRAM: Final = """
import http.client, json, sys

def check(settings):
    site = settings["site"]
    domains = [each for each in site["domains"] if each != site.get("staging_domain")]
    host = min(domains, key=lambda each: "*" in each).replace("*", "flightmode-probe")
    headers = {"Host": host, "X-Forwarded-Proto": "https"}
    headers["User-Agent"] = "Flightmode-probe"
    wanted = site["health_status"] if site.get("has_health_page", True) else None
    return settings["app_host"], site["port"], site["health_path"], headers, wanted

def fault(host, port, path, headers, wanted):
    try:
        there = http.client.HTTPConnection(host, port, timeout=10)
        there.request("GET", path, headers=headers)
        status = there.getresponse().status
    except (OSError, http.client.HTTPException) as wrong:
        return str(wrong) or "no answer"
    if wanted is None:
        return f"HTTP {status}" if status == 400 or status >= 500 else ""
    return "" if status == wanted else f"HTTP {status}, and not {wanted}"

new = check(json.load(sys.stdin))
try:
    with open(sys.argv[1]) as file:
        old = check(json.load(file))
except (OSError, ValueError, LookupError, TypeError):
    sys.exit(0)
if new != old and (why := fault(*new)) and not fault(*old):
    sys.exit(
        f"the application is healthy, but would count as down with the new [entry]: "
        f"http://{new[0]}:{new[1]}{new[2]} with Host {new[3]['Host']} gives {why}. "
        "Correct entry.port, entry.health_path, entry.health_status or the first of "
        "entry.domains, or change the application first"
    )
"""


def build_validation_command(path: str) -> str:
    """Return a shell command that compares the settings on its input with those at `path`."""
    return join(["python3", "-I", "-c", _PROGRAM, path])
