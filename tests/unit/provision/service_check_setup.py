"""The setup that `test_service_check.py` shares with other tests."""

from typing import Any


def node(name: str, **more: object) -> dict[str, Any]:
    told = {"kind": "database", "heard": True, "streaming": False, "sync": False}
    return {"name": name, **told, **more}


def status(**more: object) -> dict[str, Any]:
    """Return the status of a healthy cluster."""
    nodes = [node("ams"), node("fra", streaming=True, sync=True), node("wit", kind="witness")]
    told = {"node": "ams", "writes": "ams", "route": "why", "store_reachable": True, "nodes": nodes}
    return {**told, **more}


def with_node(name: str, **more: object) -> dict[str, Any]:
    found = status()
    next(each for each in found["nodes"] if each["name"] == name).update(more)
    return found
