"""A program for hosts: prints facts from their flightmode.toml.  It uses only the standard library."""

import os
import sys
import tomllib
from pathlib import Path


def print_facts(toml: str, default_data_dir: str, node: str) -> None:
    """Print the cluster, the extensions and the data directory.  Without data, it fails before the last."""
    told = tomllib.loads(Path(toml).read_text())
    mine, postgres = told.get("nodes", {}).get(node, {}), told.get("postgres", {})
    print("member", told["cluster"]["name"], mine.get("postgres_port", 5432))
    print("extensions", *postgres.get("extensions", []))
    home = Path(postgres.get("data_dir", default_data_dir).replace("{node}", node))
    version = os.read(os.open(home / "PG_VERSION", os.O_NOFOLLOW | os.O_NONBLOCK), 8).strip()
    print("serves", version.decode() if version.replace(b".", b"").isdigit() else "?", home)


if __name__ == "__main__":
    print_facts(*sys.argv[1:])
