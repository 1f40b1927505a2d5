"""A program for hosts: tries an entry's new and old health check.  It uses only the standard library."""

import http.client
import json
import sys
from typing import Any


def build_check(settings: dict[str, Any]) -> tuple[str, int, str, dict[str, str], int | None]:
    """Return the arguments of `find_fault` for these settings."""
    site = settings["site"]
    domains = [each for each in site["domains"] if each != site.get("staging_domain")]
    host = min(domains, key=lambda each: "*" in each).replace("*", "flightmode-probe")
    headers = {"Host": host, "X-Forwarded-Proto": "https"}
    headers["User-Agent"] = "Flightmode-probe"
    wanted = site["health_status"] if site.get("has_health_page", True) else None
    return settings["app_host"], site["port"], site["health_path"], headers, wanted


def find_fault(host: str, port: int, path: str, headers: dict[str, str], wanted: int | None) -> str:
    """Say why the application would count as down.  Empty: it is healthy."""
    try:
        there = http.client.HTTPConnection(host, port, timeout=10)
        there.request("GET", path, headers=headers)
        status = there.getresponse().status
    except (OSError, http.client.HTTPException) as wrong:
        return str(wrong) or "no answer"
    if wanted is None:
        return f"HTTP {status}" if status == 400 or status >= 500 else ""
    return "" if status == wanted else f"HTTP {status}, and not {wanted}"


def main() -> None:
    """Fail if the application passes with the settings in the named file, but not with those on the input."""
    new = build_check(json.load(sys.stdin))
    try:
        with open(sys.argv[1]) as file:
            old = build_check(json.load(file))
    except (OSError, ValueError, LookupError, TypeError):
        sys.exit(0)
    if new != old and (why := find_fault(*new)) and not find_fault(*old):
        sys.exit(
            f"the application is healthy, but would count as down with the new [entry]: "
            f"http://{new[0]}:{new[1]}{new[2]} with Host {new[3]['Host']} gives {why}. "
            "Correct entry.port, entry.health_path, entry.health_status or the first of "
            "entry.domains, or change the application first"
        )


if __name__ == "__main__":
    main()
