"""The cache's own steps of `provision`, and its reasons to refuse a host.  Pure."""

from collections.abc import Collection, Iterator
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derived_values import cache_of
from flightmode.model.app import cache as names
from flightmode.model.app.cache import DIRECTORY, PROXY, RUN_DIR, SENTINEL, SERVER
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.parts.cache.provision.units import LOAD_RULES, RELOAD_SERVER, RULES, TABLE, daemon_command
from flightmode.provision.desired.desired_state import UNITS, DesiredHost
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.service_probes.service_health_scripts import KNOCK
from flightmode.provision.step import ProvisionStep
from flightmode.shell_template import sh

RULES_GONE: Final = f"! nft list table {TABLE} >/dev/null 2>&1 || nft delete table {TABLE}"
STEP_DOWN: Final = ProvisionStep(
    "hand over the cache's primary, if it is here",
    f"""state=$(systemctl show --value -p ActiveState {SERVER}) || exit
[ "$state" = inactive ] || [ "$state" = failed ] || {daemon_command("step-down")}""",
    tells=True,
)
RESTART_COMMANDS: Final = {SENTINEL: daemon_command("restart-sentinel"), SERVER: daemon_command("restart-server")}
_SHARE: Final = 6
"""A sixth of the memory.  With its fork and its buffers, the server then takes under a half."""
_KEYS: Final = {PROXY: "port", SERVER: "server_port", SENTINEL: "sentinel_port"}


def list_host_obstacles(config: Config, wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """List why the cache can't run on this host.  Each sentence continues after its name."""
    table, found = config.cache, facts.cache
    needs_valkey = "valkey-server" in {*wanted.packages} - facts.packages
    if SENTINEL in wanted.units and needs_valkey and facts.version == "12":
        yield 'has no Valkey to install: Debian 12 has only Redis. Set cache.server = "redis"'
    elif SENTINEL in wanted.units and found.program not in ("", table.server):
        yield (
            f"runs the cache with {found.program}, whose data {table.server} may not read. To "
            "begin with an empty cache, remove [cache], run `flightmode provision`, and add it back"
        )
    if SENTINEL in wanted.units and found.server_port not in (None, table.server_port):
        yield (
            f"runs the cache with server_port = {found.server_port}. Its servers would lose each other during a "
            "change. Set that port again, or remove [cache], run `flightmode provision`, and add it back"
        )
    most_mb = (found.memory_mb or 0) // _SHARE
    if SERVER in wanted.units and 0 < most_mb < (table.memory_mb or 0):
        yield (
            f"has {found.memory_mb} MB of memory, and the cache needs twice its limit while it "
            f"saves. To leave enough for PostgreSQL, set cache.memory_mb to at most {most_mb}"
        )
    for each in found.holders:
        if each.unit not in names.UNITS:
            who = f"{each.program} ({each.unit})" if each.unit else each.program
            yield (
                f"has another program, {who}, listening on port {each.port}: stop it, or change "
                f"cache.{_KEYS[wanted.cache_ports[each.port]]} in flightmode.toml"
            )


def list_units_to_mask(config: Config, wanted: DesiredHost, facts: HostFacts) -> list[str]:
    """Return Debian's unit of the server, if we bring its package.  An installed one is the user's."""
    package = f"{config.cache.server}-server"
    # The staging site has a server of its own.
    is_needed = SENTINEL in wanted.units or (wanted.has_staging_site and config.cache.memory_mb is not None)
    return [f"{package}.service"] if is_needed and package not in facts.packages else []


def plan_firewall(wanted: DesiredHost, facts: HostFacts, changed: Collection[str]) -> list[ProvisionStep]:
    """Load the rules on all nodes at once, before a new node's Sentinel needs them."""
    is_due = RULES in changed or facts.cache.lacks_rules
    is_node = SENTINEL in wanted.units
    return [ProvisionStep("load the cache's firewall rules", LOAD_RULES)] if is_node and is_due else []


def plan_restarts(config: Config, wanted: DesiredHost, facts: HostFacts, due: Collection[str]) -> list[ProvisionStep]:
    """Restart those of the cache's units that are `due`, on one host at a time.

    Clients would notice a restart of a server, so it only reloads new secrets.
    A Sentinel that still counts a node that has left restarts too, and so forgets it.
    """
    cache, steps = cache_of(config), []
    if cache is None:
        return []
    knows_strangers = not {*facts.cache.peers} <= {each.host for each in cache.nodes}
    if SENTINEL in due or (knows_strangers and facts.is_unit_active(SENTINEL)):
        steps.append(ProvisionStep(f"restart {SENTINEL}", RESTART_COMMANDS[SENTINEL], in_turn=True))
    if SERVER in due:
        # Hosts take turns in the order of the database, whose primary may be the cache's replica.
        # So a single replica restarts before the turns, and skips its own.
        if len(cache.servers) == 2:
            command = f"{RELOAD_SERVER} || {daemon_command('restart-replica')}"
            steps.insert(0, ProvisionStep(f"reload {SERVER}, or restart it if it is the replica", command))
        started = f"{RUN_DIR}/{names.STARTED}"
        files = " ".join(each.path for each in wanted.files if SERVER in each.restarts)
        is_new = f'[ -e {started} ] && [ -z "$(find {files} -newer {started})" ]'
        command = f"{is_new} || {RELOAD_SERVER} || {RESTART_COMMANDS[SERVER]}"
        steps.append(ProvisionStep(f"reload or restart {SERVER}", command, in_turn=True, needs_all_nodes=True))
    if PROXY in due:
        steps.append(ProvisionStep(f"restart {PROXY}", f"systemctl restart {PROXY}", in_turn=True))
    return steps


def plan_step_down(wanted: DesiredHost) -> list[ProvisionStep]:
    """Hand over before a reboot.  The unit's own stop could not refuse it."""
    return [STEP_DOWN] if SERVER in wanted.units else []


def plan_removal(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Remove the units that flightmode.toml no longer asks for.  The data stays."""
    gone = [unit for unit in reversed(facts.cache.units) if unit not in wanted.units]
    commands = [f"systemctl disable --quiet --now {unit}; rm {UNITS}/{unit}" for unit in gone]
    commands += ["systemctl daemon-reload"] if gone else []
    is_over = facts.cache.is_installed and not wanted.cache_ports
    commands += [RULES_GONE, f"rm -rf {DIRECTORY}"] if is_over else []
    title = "remove the cache, and keep its data" if is_over else f"remove {', '.join(gone)}"
    return [ProvisionStep(title, "\n".join(("set -e", *commands)))] if commands else []


def plan_rules_removal(wanted: DesiredHost, _found: Collection[str]) -> list[ProvisionStep]:
    """Remove the firewall rules in an uninstall, after everything has stopped."""
    return [ProvisionStep("remove the cache's firewall rules", RULES_GONE)] if wanted.cache_ports else []


def check_services(config: Config, wanted: DesiredHost) -> Iterator[str]:
    """Yield the commands that ask the host's Sentinel, and its local address."""
    if SENTINEL in wanted.units:
        yield (
            f'said=$({daemon_command("check")} 2>&1) || echo "its cache does not serve: $(echo "$said" | tail -n 1)"'
        )
    if PROXY in wanted.units:
        knock = KNOCK.format(host="127.0.0.1", port=config.cache.port, hello=b"PING\r\n")
        yield sh(
            t"timeout 10 {RELEASE_PYTHON:raw} -c {knock} >/dev/null 2>&1 || "
            t'echo "its CACHE_URL reaches no server: flightmode explain FM780"'
        )
