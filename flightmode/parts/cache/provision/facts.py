"""The state of a host's cache: a read-only script, and the parser of its output.  Pure."""

from flightmode.model.app import cache
from flightmode.model.app.cache import DIRECTORY, STATE_DIR
from flightmode.model.hosts.optional_part_host_facts import CacheFacts, PortHolder
from flightmode.parts.cache.provision.units import TABLE
from flightmode.parts.entry.provision.host_facts import port_holders_script
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS, DesiredHost


def render_facts_script(wanted: DesiredHost) -> str:
    """Every host is asked whether it has a cache, because flightmode.toml may no longer say so."""
    of_all = f"""[ ! -e {DIRECTORY} ] || echo "cache installed"
for unit in {" ".join(cache.UNITS)}; do [ ! -e {UNITS}/$unit ] || echo "cache unit $unit"; done
"""
    if not wanted.cache_ports:
        return of_all
    return of_all + render_program(
        __file__,
        "facts.sh",
        table=TABLE,
        directory=DIRECTORY,
        settings=cache.SETTINGS,
        state_dir=STATE_DIR,
        sentinel_conf=cache.SENTINEL_CONF,
        print_server_reload=_render_last_reload(),
        list_port_holders=port_holders_script("cache", wanted.cache_ports),
    )


def _render_last_reload() -> str:
    """A reload counts as a start.  This line replaces the earlier one of `facts.py`."""
    path = f"{cache.RUN_DIR}/{cache.STARTED}"
    return f'! at=$(stat -c %.Y {path} 2>/dev/null) || echo "began $at {cache.SERVER}"'


def parse_cache_facts(answer: str) -> CacheFacts:
    """Parse the output of `render_facts_script`.  Other lines are ignored."""
    found, holders = dict[str, list[str]](), list[PortHolder]()
    for line in answer.splitlines():
        match line.split():
            case ["cache", "holder", port, unit, *program]:
                holders.append(PortHolder(int(port), unit.removeprefix("-"), " ".join(program)))
            case ["cache", kind, *values]:
                found.setdefault(kind, []).extend(values)
    return CacheFacts(
        is_installed="installed" in found,
        units=tuple(found.get("unit", ())),
        program=next(iter(found.get("program", ())), ""),
        server_port=next(map(int, found.get("port", ())), None),
        peers=tuple(found.get("peer", ())),
        lacks_rules="open" in found,
        memory_mb=next(map(int, found.get("memory", ())), None),
        holders=tuple(dict.fromkeys(holders)),
    )
