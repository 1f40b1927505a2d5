"""Rules that involve several settings, one function per rule."""

import ipaddress
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import date
from ipaddress import ip_network
from typing import Final
from urllib.parse import urlsplit

from flightmode.config.backup import Backup, BackupStorageKind, find_backup_mistakes
from flightmode.config.derived.proxy_socket import SOCKET_DIR
from flightmode.config.extensions import check_extension_names
from flightmode.config.problem import ConfigProblem
from flightmode.config.rules.cache_rules import check_cache_settings
from flightmode.config.rules.database_owner_rules import check_database_settings
from flightmode.config.rules.floating_address_rules import check_floating_settings
from flightmode.config.rules.job_and_drill_rules import drill_problems, job_problems
from flightmode.config.rules.uploads_rules import find_uploads_problems
from flightmode.config.schema import Config
from flightmode.config.string_patterns import NAME
from flightmode.model.cluster.member import OPERATOR, NodeKind
from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.model.hosts.deputy_certificate_names import person_from_common_name
from flightmode.model.postgres.reserved_parameters import RESERVED_PARAMETERS
from flightmode.model.text.plural import format_count

Rule = Callable[[Config], Iterable[ConfigProblem]]

OWN_ROLES: Final = frozenset({"flightmode_replication", "flightmode_rewind", "flightmode_monitor"})


def find_config_problems(config: Config) -> list[ConfigProblem]:
    """Run all rules, and return the problems that they find."""
    return [problem for rule in RULES for problem in rule(config)]


def check_three_voters(config: Config) -> Iterator[ConfigProblem]:
    """Require two database nodes and a witness, or three database nodes.

    Two nodes can't tell a dead peer from a network partition.  Four tolerate no more failures
    than three.
    """
    kinds = Counter(node.kind for node in config.nodes.values())
    fits = (kinds[NodeKind.DATABASE], kinds[NodeKind.WITNESS]) in ((2, 1), (3, 0))
    if not fits:
        databases = format_count(kinds[NodeKind.DATABASE], "database node")
        witnesses = format_count(kinds[NodeKind.WITNESS], "witness", "witnesses")
        yield ConfigProblem(
            "nodes",
            f"found {databases} and {witnesses}, must be two database nodes and a witness, or three database nodes",
        )


def check_node_names(config: Config) -> Iterator[ConfigProblem]:
    """Check each node's name, which is also used for a replication slot and an etcd key."""
    for name in config.nodes:
        letters = name.isascii() and name.replace("_", "").isalnum() and name == name.lower()
        if not letters or len(name) > 40 or name.startswith("_") or name.endswith("_"):
            yield ConfigProblem(
                f"nodes.{name}",
                "a node name must consist of lower-case letters, digits and _ (at most 40), and "
                "start and end with a letter or digit",
            )


def check_table_names(config: Config) -> Iterator[ConfigProblem]:
    """Check the names of people, websites and dependencies.

    They are typed in commands, and a person's name is also used for a file.
    """
    for table in ("people", "websites", "dependencies"):
        for name in getattr(config, table):
            if re.match(NAME, name) is None:
                text = "the name must consist of lower-case letters, digits, - and _ (at most 42)"
                yield ConfigProblem(f"{table}.{name}", text)


def check_domain_expiry_dates(config: Config) -> Iterator[ConfigProblem]:
    """Check that each domain's expiry is a real date.  The pattern alone accepts February 31."""
    for table in ("websites", "dependencies"):
        for name, each in getattr(config, table).items():
            try:
                date.fromisoformat(each.domain_ends or "2000-01-01")
            except ValueError:
                text = f'found "{each.domain_ends}", must be a date like 2027-05-31'
                yield ConfigProblem(f"{table}.{name}.domain_ends", text)


def check_website_urls(config: Config) -> Iterator[ConfigProblem]:
    """Check each website's name and URL.  A typo in the URL would raise an alarm."""
    for name, each in config.websites.items():
        if name in config.dependencies:
            text = f"[dependencies.{name}] has the same name: remove that table, or rename one"
            yield ConfigProblem(f"websites.{name}", text)
        try:
            url = urlsplit(each.url)
            is_valid = url.port != 0 and bool((url.hostname or "").encode("idna"))
        except ValueError:
            is_valid = False
        if not is_valid:
            yield ConfigProblem(f"websites.{name}.url", "its host name or its port is not valid")


def check_token_expiry_dates(config: Config) -> Iterator[ConfigProblem]:
    """Check that the expiry of each third-party key or token is a date, or "never"."""
    said = {f"people.{name}.token_ends": each.token_ends for name, each in config.people.items()}
    said |= {"backup.second.key_ends": config.backup.second.key_ends} if config.backup.second else {}
    for path, ends in {**said, "backup.key_ends": config.backup.key_ends}.items():
        try:
            date.fromisoformat("2000-01-01" if ends in ("", "never") else ends)
        except ValueError:
            yield ConfigProblem(path, f'found "{ends}", must be a date like 2027-05-31, or "never"')


def check_node_hosts_are_ips(config: Config) -> Iterator[ConfigProblem]:
    """Require an IP address for each node.

    etcd 3.4 does not listen on a host name: "expected IP in URL for binding".
    """
    for name, node in config.nodes.items():
        if not is_ip_address(node.host):
            yield ConfigProblem(
                f"nodes.{name}.host",
                f'found "{node.host}", must be an IP address that never changes: etcd does not '
                f"listen on a host name. `getent hosts {node.host}` shows the current address. "
                "For an alias of ~/.ssh/config, write its HostName here, and the alias into ssh_alias",
            )


def is_ip_address(host: str) -> bool:
    """Whether `host` is the IP address of a single machine, without an IPv6 zone."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return not (address.is_unspecified or address.is_multicast or "%" in host)


def check_port_conflicts(config: Config) -> Iterator[ConfigProblem]:
    """Check that no two services of the nodes listen on the same host and port."""
    taken: dict[tuple[str, int], str] = {}
    for name, node in config.nodes.items():
        ports = ["api_port", "heartbeat_port", "etcd_client_port", "etcd_peer_port"]
        if node.kind is NodeKind.DATABASE:
            ports.append("postgres_port")
        if node.ssh_port is not None:
            ports.append("ssh_port")
        for key in ports:
            address = (canonical_host(node.host), getattr(node, key))
            path = f"nodes.{name}.{key}"
            if address in taken:
                text = f"{address[0]}:{address[1]} is already taken by {taken[address]}"
                yield ConfigProblem(path, text)
            taken.setdefault(address, path)


def check_bootstrap_node(config: Config) -> Iterator[ConfigProblem]:
    """Check that `cluster.bootstrap` names a database node."""
    name = config.cluster.bootstrap
    databases = [n for n, each in config.nodes.items() if each.kind is NodeKind.DATABASE]
    if name is not None and name not in databases:
        text = f'found "{name}", must be the name of a database node: {", ".join(databases)}'
        yield ConfigProblem("cluster.bootstrap", text)


def check_renewals_fit_ttl(config: Config) -> Iterator[ConfigProblem]:
    """Require two renewals to fit into the ttl, so that losing one fences no primary (I8)."""
    timing = config.timing
    usable_s = timing.ttl_s * (1 - timing.margin)
    if usable_s <= 2 * timing.renew_every_s + 0.2:
        yield ConfigProblem(
            "timing.renew_every_s",
            f"found {timing.renew_every_s:g}: two renewals must fit into ttl_s minus its margin "
            f"({usable_s:g} s), or a late renewal stops the primary",
        )


def check_standby_silent_timeout(config: Config) -> Iterator[ConfigProblem]:
    """Require `standby_silent_s` to be less than the ttl.

    Otherwise writes would wait longer for a dead standby than for a dead primary.
    """
    timing = config.timing
    if timing.standby_silent_s >= timing.ttl_s:
        yield ConfigProblem(
            "timing.standby_silent_s", f"found {timing.standby_silent_s:g}, must be less than ttl_s ({timing.ttl_s:g})"
        )


def check_flap_delay(config: Config) -> Iterator[ConfigProblem]:
    """Check that a flapping standby does not join the sync set sooner than a new one."""
    timing = config.timing
    if timing.stable_after_flap_s < timing.stable_for_s:
        yield ConfigProblem(
            "timing.stable_after_flap_s",
            f"found {timing.stable_after_flap_s:g}, must be at least stable_for_s ({timing.stable_for_s:g})",
        )


def check_member_fresh_minimum(config: Config) -> Iterator[ConfigProblem]:
    """Require `member_fresh_s` to be at least 2: a node reports only about once a second."""
    if config.timing.member_fresh_s < 2:
        found = f"{config.timing.member_fresh_s:g}"
        yield ConfigProblem("timing.member_fresh_s", f"found {found}, must be at least 2")


def check_suspect_after_minimum(config: Config) -> Iterator[ConfigProblem]:
    """Require `suspect_after_s` to be 0, or long enough for a busy machine.

    A few late heartbeats and one late renewal must not cause a failover.
    """
    timing = config.timing
    least_s = max(1.0, timing.renew_every_s + 0.2)
    if timing.suspect_after_s > 0 and timing.suspect_after_s < least_s:
        yield ConfigProblem(
            "timing.suspect_after_s",
            f"found {timing.suspect_after_s:g}, must be 0 (never) or at least {least_s:g}: "
            "a slightly late renewal must not look like a lost primary",
        )


def check_hang_after_minimum(config: Config) -> Iterator[ConfigProblem]:
    """Require `hang_after_s` to be 0 or to span several probes: one slow commit is not a hang."""
    found_s = config.timing.hang_after_s
    if 0 < found_s < 2:
        yield ConfigProblem("timing.hang_after_s", f"found {found_s:g}, must be 0 (never) or at least 2")


def check_switchover_settle_time(config: Config) -> Iterator[ConfigProblem]:
    """Limit `settle_s` to half of `switchover_patience_s`, because it counts towards that time."""
    timing = config.timing
    if 2 * timing.settle_s > timing.switchover_patience_s:
        yield ConfigProblem(
            "timing.settle_s",
            f"found {timing.settle_s:g}, must be at most half of switchover_patience_s "
            f"({timing.switchover_patience_s:g})",
        )


def check_parameter_names(config: Config) -> Iterator[ConfigProblem]:
    """Refuse malformed parameter names, and parameters that Flightmode's guarantees depend on."""
    for name, value in config.postgres.parameters.items():
        if name.lower() in RESERVED_PARAMETERS:
            yield ConfigProblem(f"postgres.parameters.{name}", "Flightmode sets this parameter itself")
        elif name.lower() == "wal_level" and value not in ("replica", "logical"):
            yield ConfigProblem(f"postgres.parameters.{name}", 'must be "replica" or "logical"')
        elif not name.replace("_", "").replace(".", "").isalnum() or not name.isascii():
            yield ConfigProblem(f"postgres.parameters.{name}", "not the name of a PostgreSQL setting")


def check_single_line_values(config: Config) -> Iterator[ConfigProblem]:
    """Refuse values that could inject a line into postgresql.conf or pg_hba.conf."""
    for name, value in config.postgres.parameters.items():
        if isinstance(value, str) and not value.isprintable():
            yield ConfigProblem(f"postgres.parameters.{name}", "contains a line break or control character")
    for place in config.postgres.also_at:
        if re.fullmatch(r"\*|[\w./:-]+", place) is None:
            text = f'found "{place}", must be an address, `*`, or the path of a directory'
            yield ConfigProblem("postgres.also_at", text)
    for index, rule in enumerate(config.postgres.hba):
        for key, value in rule.model_dump().items():
            if isinstance(value, str) and not value.isprintable():
                yield ConfigProblem(f"postgres.hba.{index}.{key}", "contains a line break or control character")


_ONLY_WITH = {"peer": "local", "cert": "hostssl"}


def check_postgres_hba_rules(config: Config) -> Iterator[ConfigProblem]:
    """Check each rule of `postgres.hba`: its address, method and TLS must fit its type.

    A rule must not name one of Flightmode's own roles.
    """
    for index, rule in enumerate(config.postgres.hba):
        path = f"postgres.hba.{index}"
        if rule.type == "local" and rule.address is not None:
            yield ConfigProblem(f"{path}.address", 'a "local" rule must not have an address')
        if rule.type != "local" and rule.address is None:
            yield ConfigProblem(f"{path}.address", "missing; it must be a network like 10.0.0.0/8, or all")
        if rule.type == "hostssl" and not config.postgres.tls:
            yield ConfigProblem(f"{path}.type", '"hostssl" never matches while postgres.tls is false')
        if rule.method in _ONLY_WITH and rule.type != _ONLY_WITH[rule.method]:
            needs = _ONLY_WITH[rule.method]
            yield ConfigProblem(f"{path}.method", f'"{rule.method}" only works in "{needs}" rules')
        if rule.address is not None and "/" in rule.address and not _is_network(rule.address):
            yield ConfigProblem(f"{path}.address", f"{rule.address} is not a network like 10.0.0.0/8")
        if rule.user in OWN_ROLES:
            yield ConfigProblem(f"{path}.user", f"{rule.user} is reserved for Flightmode")


def check_postgres_not_root(config: Config) -> Iterator[ConfigProblem]:
    """Refuse root as the user of PostgreSQL, and root or etcd's user for a staging copy."""
    if config.postgres.user in ("root", "0"):
        yield ConfigProblem("postgres.user", "found root; PostgreSQL never runs as root")
    if config.postgres.staging_user in ("root", "0", "flightmode"):
        text = f"found {config.postgres.staging_user}, who can read the cluster's keys"
        yield ConfigProblem("postgres.staging_user", text)


def check_proxy_tls_and_access(config: Config) -> Iterator[ConfigProblem]:
    """Check the proxy's TLS settings and access rules.

    Passwords and data must not cross a network unencrypted.
    """
    proxy = config.proxy
    if (proxy.tls_cert is None) != (proxy.tls_key is None):
        yield ConfigProblem("proxy.tls_cert", "tls_cert and tls_key must be set together")
    here = proxy.host in ("localhost", "::1") or proxy.host.startswith("127.")
    if not here and proxy.tls_cert is None:
        text = (
            f"found {proxy.host}: a non-loopback address needs tls_cert and tls_key. For "
            f'containers, replace this line with socket_dir = "{SOCKET_DIR}", and start them '
            f"with -v {SOCKET_DIR}:{SOCKET_DIR}:ro"
        )
        yield ConfigProblem("proxy.host", text)
    if proxy.tls_client_ca is not None and proxy.tls_cert is None:
        yield ConfigProblem("proxy.tls_client_ca", "needs tls_cert and tls_key")
    for index, rule in enumerate(proxy.hba):
        path = f"proxy.hba.{index}"
        if rule.type == "local" and rule.address is not None:
            yield ConfigProblem(f"{path}.address", 'a "local" rule must not have an address')
        if rule.type == "hostssl" and proxy.tls_cert is None:
            yield ConfigProblem(f"{path}.type", '"hostssl" never matches without tls_cert and tls_key')
        if rule.method == "cert" and proxy.tls_client_ca is None:
            yield ConfigProblem(f"{path}.method", '"cert" needs tls_client_ca')
        if rule.method == "trust" and not here:
            yield ConfigProblem(f"{path}.method", f'"trust" would accept anyone on {proxy.host}')


def check_proxy_hba_syntax(config: Config) -> Iterator[ConfigProblem]:
    """Refuse addresses and names in `proxy.hba` that the proxy does not understand.

    A `reject` rule with such a value would match no client, and a later rule could admit them.
    """
    for index, rule in enumerate(config.proxy.hba):
        if rule.address is not None and not _is_network(rule.address):
            text = f'found "{rule.address}", must be an IP network like 10.0.0.0/8, or all'
            yield ConfigProblem(f"proxy.hba.{index}.address", text)
        for key, names in (("user", rule.user), ("database", rule.database)):
            special = [name for name in map(str.strip, names.split(",")) if _is_special_hba_name(name)]
            if special:
                text = f'found "{special[0]}", must be names, or all: groups are not supported'
                yield ConfigProblem(f"proxy.hba.{index}.{key}", text)


def _is_special_hba_name(name: str) -> bool:
    """Whether pg_hba.conf reads `name` as a group, a file, a regex or a keyword (manual, 20.1)."""
    words = ("sameuser", "samerole", "samegroup", "replication")
    return name[:1] in ("+", "@", "/") or name in words


def _is_network(text: str) -> bool:
    """Whether `text` is `all`, or a network in the proxy's syntax: no netmask and no IPv6 zone."""
    _, _, bits = text.partition("/")
    try:
        ip_network(text, strict=False)
    except ValueError:
        return text == "all"
    return "%" not in text and bits.isdigit() == ("/" in text)


def check_min_pool_size(config: Config) -> Iterator[ConfigProblem]:
    """Check that no pool's `min_pool_size` exceeds its `pool_size`."""
    proxy = config.proxy
    pools = {"proxy": (proxy.min_pool_size, proxy.pool_size)}
    for name, pool in proxy.databases.items():
        least = proxy.min_pool_size if pool.min_pool_size is None else pool.min_pool_size
        pools[f"proxy.databases.{name}"] = (least, pool.pool_size or proxy.pool_size)
    for path, (least, size) in pools.items():
        if least > size:
            text = f"found {least}, must be at most pool_size ({size})"
            yield ConfigProblem(f"{path}.min_pool_size", text)


def check_pool_size_per_shard(config: Config) -> Iterator[ConfigProblem]:
    """Require each pool to have at least one server connection for each shard.

    A pool's connections are divided among the threads, and a client stays with its thread.
    """
    proxy = config.proxy
    sizes = {"proxy.pool_size": proxy.pool_size}
    for name, pool in proxy.databases.items():
        if pool.pool_size is not None:
            sizes[f"proxy.databases.{name}.pool_size"] = pool.pool_size
    for path, size in sizes.items():
        if size < proxy.shards:
            yield ConfigProblem(path, f"found {size}, must be at least proxy.shards ({proxy.shards})")


def check_app_machines_distinct(config: Config) -> Iterator[ConfigProblem]:
    """Check that no application machine has a node's host or name, or the operator's name.

    An application on a node's host would fail together with that node.
    """
    hosts = {canonical_host(node.host): name for name, node in config.nodes.items()}
    for name, app in config.provision.apps.items():
        path = f"provision.apps.{name}"
        if taken := hosts.get(canonical_host(app.host)):
            yield ConfigProblem(f"{path}.host", f"is already the host of node {taken}")
        if name in config.nodes:
            yield ConfigProblem(path, "a node already has this name")
        if name == OPERATOR:
            yield ConfigProblem(path, "this name is reserved for the operator's certificate")
        if person_from_common_name(name) is not None:
            yield ConfigProblem(path, "this name is reserved for a deputy's certificate")


def check_client_networks(config: Config) -> Iterator[ConfigProblem]:
    """Check that `provision.clients` and `provision.api_clients` hold valid networks.

    With an invalid entry, the firewall would admit every client or none.
    """
    for key in ("clients", "api_clients"):
        for index, text in enumerate(getattr(config.provision, key)):
            try:
                ipaddress.ip_network(text)
            except ValueError as wrong:
                said = f"found {text!r}, must be a network like 10.0.0.0/8, or an address: {wrong}"
                yield ConfigProblem(f"provision.{key}.{index}", said)


def status_page_problems(config: Config) -> Iterator[ConfigProblem]:
    """Check that the bucket is complete, and is not that of the backups."""
    page = config.status_page
    if not page.bucket and not page.endpoint:
        return
    place = page.model_dump(include={"bucket", "endpoint", "region", "path"})
    for key, text in find_backup_mistakes(Backup.model_construct(kind=BackupStorageKind.S3, **place)):
        yield ConfigProblem(f"status_page.{key}", text.replace('kind = "s3"', "the page"))
    if page.path.endswith("/"):
        yield ConfigProblem("status_page.path", f'found "{page.path}", must name a file')
    if page.bucket and page.bucket in (each.bucket for each in (config.backup, config.backup.second) if each):
        text = "is the bucket of the backups, which must never be public: create another one"
        yield ConfigProblem("status_page.bucket", text)


def check_backup_settings(config: Config) -> Iterator[ConfigProblem]:
    """Check that [backup] is complete and consistent.  Otherwise every backup would fail."""
    for key, text in find_backup_mistakes(config.backup):
        yield ConfigProblem(f"backup.{key}", text)
    if config.backup.kind is not None and "archive_timeout" in config.postgres.parameters:
        yield ConfigProblem("postgres.parameters.archive_timeout", "set backup.archive_every_s instead")


RULES: Final[tuple[Rule, ...]] = (
    check_three_voters,
    check_node_names,
    check_table_names,
    check_domain_expiry_dates,
    check_website_urls,
    check_token_expiry_dates,
    check_node_hosts_are_ips,
    check_port_conflicts,
    check_bootstrap_node,
    check_renewals_fit_ttl,
    check_standby_silent_timeout,
    check_flap_delay,
    check_member_fresh_minimum,
    check_suspect_after_minimum,
    check_hang_after_minimum,
    check_switchover_settle_time,
    check_parameter_names,
    check_extension_names,
    check_single_line_values,
    check_postgres_hba_rules,
    check_postgres_not_root,
    check_client_networks,
    check_proxy_tls_and_access,
    check_proxy_hba_syntax,
    check_min_pool_size,
    check_pool_size_per_shard,
    check_app_machines_distinct,
    check_database_settings,
    check_backup_settings,
    job_problems,
    drill_problems,
    status_page_problems,
    find_uploads_problems,
    check_floating_settings,
    check_cache_settings,
)
