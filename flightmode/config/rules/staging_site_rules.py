"""The rules for [app.staging] that involve more than a pattern."""

import re
from collections.abc import Collection, Iterator

from flightmode.config.derived.derive_entry_site import candidate_app_machines, find_dns_zone, normalize_domain
from flightmode.config.derived.derived_values import list_ssh_ports
from flightmode.config.problem import ConfigProblem
from flightmode.config.rules.entry_rules import is_domain
from flightmode.config.schema import Config
from flightmode.config.staging_site import StagingTable


def find_staging_problems(config: Config) -> list[ConfigProblem]:
    """Return the mistakes in [app.staging]."""
    table = config.app.staging
    if table == StagingTable():
        return []
    machines = [table.machine] if table.machine else []
    return [
        *_check_domain(config),
        *_check_names("machine", machines, "entry.machines", candidate_app_machines(config)),
        *_check_names("workers", table.workers, "app.workers", config.app.workers),
        *_check_names("jobs", table.jobs, "[jobs]", config.jobs),
        *_check_ports(config),
        *_check_separation(config),
    ]


def list_production_ports(config: Config) -> dict[int, str]:
    """Return each port on which a part of production may listen, with its key."""
    tables = {"proxy": config.proxy, "entry": config.entry}
    tables |= {} if config.cache.memory_mb is None else {"cache": config.cache}
    return {
        port: f"{path}.{key}"
        for path, table in (*tables.items(), *((f"nodes.{n}", e) for n, e in config.nodes.items()))
        for key, port in table
        if key.rpartition("_")[2] == "port" and port is not None
    }


def _check_domain(config: Config) -> Iterator[ConfigProblem]:
    path, typed = "app.staging.domain", config.app.staging.domain
    others = [normalize_domain(each) for each in config.entry.domains if is_domain(each)]
    has_zones = config.entry.dns.provider and all(map(is_domain, config.entry.dns.zones))
    if not typed:
        yield ConfigProblem(path, 'missing: write the site\'s name, like domain = "staging.example.org"')
    elif not is_domain(typed):
        yield ConfigProblem(path, f'found "{typed}", must be one name like "staging.example.org"')
    elif not config.entry.domains:
        text = 'missing, but the staging site needs the entry: add domains = ["shop.example.org"]'
        yield ConfigProblem("entry.domains", text)
    elif normalize_domain(typed) in others:
        yield ConfigProblem(path, f'"{typed}" is in entry.domains: give the staging site its own name')
    elif has_zones and find_dns_zone(config, normalize_domain(typed)) is None:
        yield ConfigProblem(path, f'none of entry.dns.zones holds "{typed}": add its zone there')


def _check_names(key: str, names: Collection[str], where: str, known: Collection[str]) -> Iterator[ConfigProblem]:
    to_do = f"choose from: {', '.join(known)}" if known else "remove it"
    for name in (each for each in names if each not in known):
        yield ConfigProblem(f"app.staging.{key}", f'found "{name}", which is not in {where}: {to_do}')


def _check_ports(config: Config) -> Iterator[ConfigProblem]:
    taken = {**list_production_ports(config), **list_ssh_ports(config, [*config.nodes, *config.provision.apps])}
    for key in ("port",) if config.cache.memory_mb is None else ("port", "cache_port"):
        port, path = getattr(config.app.staging, key), f"app.staging.{key}"
        if taken.setdefault(port, path) != path:
            yield ConfigProblem(path, f"{port} is already taken by {taken[port]}: choose another port")


def _check_separation(config: Config) -> Iterator[ConfigProblem]:
    app, port = config.app, config.entry.port
    if app.staging.secrets_file is not None and app.staging.secrets_file == app.secrets_file:
        text = 'is production\'s file: name one of its own, like "secrets/staging.env"'
        yield ConfigProblem("app.staging.secrets_file", text)
    # On the staging site, an image has a network of its own.
    if app.image is None and "PORT" not in app.command and re.search(rf"(:|(-p|--port)[ =]*){port}\b", app.command):
        text = f"names the port {port}, so the staging site would take production's: write $PORT"
        yield ConfigProblem("app.command", text)
