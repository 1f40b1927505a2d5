"""The recipe for a Reserved IP of DigitalOcean.

Its traffic arrives at the Droplet's anchor address, so the machine needs no setting.
"""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any

from flightmode.parts.entry.floating.cloud_api import CloudApi, FatalCloudError, RetryableCloudError, main
from flightmode.signals import reset_signals


def assign_address(api: CloudApi, address: str, own: Sequence[str]) -> None:
    """Assign the address to the Droplet that has one of the addresses `own`.

    It watches the address and not the action, which the API can't find for some addresses.
    """
    path = f"/reserved_ips/{address}"
    reserved_ip = api.request_json(path)["reserved_ip"]
    if reserved_ip["locked"]:
        raise RetryableCloudError(f"{address} is locked by an action that is still running")
    if reserved_ip["droplet"] and _droplet_has_address(reserved_ip["droplet"], own):
        return
    droplet = next(
        (candidate["id"] for candidate in api.list_all_pages("droplets") if _droplet_has_address(candidate, own)), None
    )
    if droplet is None:
        raise FatalCloudError(f"the token's team has no Droplet with the address {own[0]}")
    try:
        api.request_json(f"{path}/actions", {"type": "assign", "droplet_id": droplet})
    except FatalCloudError as refusal:
        if "pending event" in str(refusal):
            raise RetryableCloudError(str(refusal)) from None
        raise
    raise RetryableCloudError(f"{address} has not arrived at its Droplet")


def check_address_access(api: CloudApi, address: str, _: Sequence[str]) -> None:
    """Read the address, and change nothing."""
    api.request_json(f"/reserved_ips/{address}")


def _droplet_has_address(droplet: Any, addresses: Sequence[str]) -> bool:
    networks = (network for kind in droplet["networks"].values() for network in kind)
    return any(str(ip_address(network["ip_address"])) in addresses for network in networks)


if __name__ == "__main__":
    reset_signals()
    main("DigitalOcean", "https://api.digitalocean.com/v2", assign_address, check_address_access)
