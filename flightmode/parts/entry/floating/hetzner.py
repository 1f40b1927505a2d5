"""The recipe for a Floating IP of Hetzner Cloud.  The machine must have the address itself."""

from collections.abc import Iterable, Sequence
from ipaddress import ip_address, ip_network
from typing import Any

from flightmode.parts.entry.floating.cloud_api import CloudApi, FatalCloudError, RetryableCloudError, main
from flightmode.signals import reset_signals


def assign_address(api: CloudApi, address: str, own: Sequence[str]) -> None:
    """Assign the address to the server that has one of the addresses `own`."""
    servers = {
        candidate["id"]
        for candidate in api.list_all_pages("servers")
        if _contains_any_address(_server_networks(candidate), own)
    }
    if not servers:
        raise FatalCloudError(f"the token's project has no server with the address {own[0]}")
    if len(servers) > 1:
        # Two private networks may use the same addresses.
        text = "put the public address into [entry.addresses]"
        raise FatalCloudError(f"several servers have the address {' or '.join(own)}: {text}")
    (server,) = servers
    floating_ip = _find_address(api, address)
    if floating_ip["blocked"]:
        raise FatalCloudError(f"{address} is blocked: ask Hetzner's support")
    if floating_ip["server"] == server:
        return
    path = f"/floating_ips/{floating_ip['id']}"
    try:
        _run_action(api, f"{path}/actions/assign", {"server": server})
    except FatalCloudError as refusal:
        if refusal.code != "floating_ip_assigned":
            raise
        # Only on demand: between the two actions nobody has the address.
        if api.request_json(path)["floating_ip"]["server"] not in (None, server):
            _run_action(api, f"{path}/actions/unassign", {})
    if api.request_json(path)["floating_ip"]["server"] != server:
        raise RetryableCloudError(f"{address} has not arrived at its server")


def check_address_access(api: CloudApi, address: str, _: Sequence[str]) -> None:
    """Read the address, and change nothing."""
    _find_address(api, address)


def _find_address(api: CloudApi, address: str) -> Any:
    floating_ip = next(
        (
            candidate
            for candidate in api.list_all_pages("floating_ips")
            if _contains_any_address([candidate["ip"]], [address])
        ),
        None,
    )
    if floating_ip is None:
        raise FatalCloudError(f"the token's project has no Floating IP {address}")
    return floating_ip


def _run_action(api: CloudApi, path: str, body: object) -> None:
    """Start an action, and wait for its end."""
    action = api.request_json(path, body)["action"]
    while action["status"] == "running":
        api.back_off(f"its action {action['id']} is still running")
        action = api.request_json(f"/actions/{action['id']}")["action"]
    if action["status"] != "success":
        raise RetryableCloudError(f"its action {action['id']} failed: {action['error']['message']}")


def _server_networks(server: Any) -> list[str]:
    public = (server["public_net"].get(kind) for kind in ("ipv4", "ipv6"))
    return [network["ip"] for network in (*public, *server.get("private_net", ())) if network]


def _contains_any_address(networks: Iterable[str], addresses: Sequence[str]) -> bool:
    """For IPv6, Hetzner lists a whole /64."""
    return any(
        ip_address(address) in ip_network(network, strict=False) for network in networks for address in addresses
    )


if __name__ == "__main__":
    reset_signals()
    main("Hetzner", "https://api.hetzner.cloud/v1", assign_address, check_address_access)
