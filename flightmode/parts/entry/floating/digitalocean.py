"""The recipe for a Reserved IP of DigitalOcean.

Its traffic arrives at the Droplet's anchor address, so the machine needs no setting.
"""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any

from flightmode.parts.entry.floating.cloud import Api, NotYet, Refused, main
from flightmode.signals import reset_signals


def assign(api: Api, address: str, own: Sequence[str]) -> None:
    """Assign the address to the Droplet that has one of the addresses `own`.

    It watches the address and not the action, which the API can't find for some addresses.
    """
    path = f"/reserved_ips/{address}"
    found = api.ask(path)["reserved_ip"]
    if found["locked"]:
        raise NotYet(f"{address} is locked by an action that is still running")
    if found["droplet"] and _has(found["droplet"], own):
        return
    droplet = next((each["id"] for each in api.listed("droplets") if _has(each, own)), None)
    if droplet is None:
        raise Refused(f"the token's team has no Droplet with the address {own[0]}")
    try:
        api.ask(f"{path}/actions", {"type": "assign", "droplet_id": droplet})
    except Refused as refusal:
        if "pending event" in str(refusal):
            raise NotYet(str(refusal)) from None
        raise
    raise NotYet(f"{address} has not arrived at its Droplet")


def look(api: Api, address: str, _: Sequence[str]) -> None:
    """Read the address, and change nothing."""
    api.ask(f"/reserved_ips/{address}")


def _has(droplet: Any, addresses: Sequence[str]) -> bool:
    networks = (each for kind in droplet["networks"].values() for each in kind)
    return any(str(ip_address(each["ip_address"])) in addresses for each in networks)


if __name__ == "__main__":
    reset_signals()
    main("DigitalOcean", "https://api.digitalocean.com/v2", assign, look)
