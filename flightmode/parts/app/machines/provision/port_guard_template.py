"""Renders what the application's guard and the staging site's firewall have in common.  Pure."""

from collections.abc import Collection
from typing import Final

from flightmode.model.app.app_paths import AppInstance

REFUSE_CHAIN: Final = """  chain refuse {
    meta l4proto tcp reject with tcp reset
    reject
  }"""


def render_port_watch(ports: Collection[int], at: AppInstance, stop: str, every_s: int, also: str = ":") -> str:
    """Render a loop that runs `stop` when the application or one of its containers listens on one of these ports.

    Debian 12's systemd can't refuse the bind, because it is built without `SocketBindDeny=`.
    Each round also runs `also`.  The loop exits with 1 if that fails, or if the sockets can't be listed.
    """
    port_filter = " or ".join(f"sport = :{port}" for port in sorted(ports))
    list_sockets = f'found=$(ss -Htlne "{port_filter}") || {{ echo "the ports can\'t be watched"; exit 1; }}'
    # The base is a multiple of 100,000, so a container's IDs differ only in their last five digits.
    listens = f'echo "$found" | grep -qwE "uid:($uid|{at.container_id_base // 10**5}[0-9]{{5}})"'
    return (
        f"uid=$(id -u {at.user}) || exit 1; while :; do {list_sockets}; if {listens}; then {stop}; fi; "
        f"{also} || exit 1; sleep {every_s}; done"
    )
