"""The state of a host's web entry: a read-only script, and the parser of its output.  Pure."""

from collections.abc import Iterable

from flightmode.model.hosts.optional_part_host_facts import EntryHostFacts, PortHolder
from flightmode.model.web import nginx_paths
from flightmode.model.web.entry_controller_settings import DIRECTORY, HAPROXY
from flightmode.parts.entry.haproxy.provision.units import DEBIAN_HAPROXY, TABLE
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS, DesiredHost


def build_facts_script(wanted: DesiredHost) -> str:
    """A shell script that prints a line for each fact.

    Every host is asked whether it has an entry, because flightmode.toml may no longer say so.
    """
    of_all = f"""[ ! -e {DIRECTORY} ] && [ ! -e {UNITS}/{HAPROXY} ] || echo "entry installed"
"""
    if not wanted.entry_ports:
        return of_all
    return of_all + render_program(
        __file__,
        "host_facts.sh",
        table=TABLE,
        debian_haproxy=DEBIAN_HAPROXY,
        debian_nginx=nginx_paths.DEBIAN_UNIT,
        nginx=nginx_paths.PROGRAM,
        list_clients=_list_clients_script(wanted.closed_port),
        list_port_holders=port_holders_script("entry", wanted.entry_ports),
    )


def _list_clients_script(port: int) -> str:
    """Closed connections count for a minute, so a load balancer's health checks show too."""
    if not port:
        return ""
    return f"""nft list table {TABLE} 2>/dev/null | grep -q "dport {port} reject" ||
    ss -Htn state connected "sport = :{port}" 2>/dev/null |
    awk '{{ print "entry caller", $(NF - 1), $NF }}'
"""


def _parse_address(end: str) -> str:
    """Return the address of one end of a connection, as `ss` prints it."""
    bare = end.rpartition(":")[0].partition("%")[0].strip("[]")
    return bare.removeprefix("::ffff:")


def port_holders_script(part: str, ports: Iterable[int]) -> str:
    """A shell script that prints `PART holder PORT UNIT PROGRAM` for each listening process."""
    return f"""for port in {" ".join(map(str, ports))}; do
    for pid in $(ss -Hltnp "sport = :$port" 2>/dev/null | grep -oE 'pid=[0-9]+' | cut -c5-); do
        program=$(cat "/proc/$pid/comm" 2>/dev/null) || continue
        unit=$(grep -oE '[^/]+[.]service' "/proc/$pid/cgroup" 2>/dev/null | tail -n 1)
        echo "{part} holder $port ${{unit:--}} $program"
    done
done
"""


def parse_facts(answer: str) -> EntryHostFacts:
    """Parse the output of `build_facts_script`.  Other lines are ignored."""
    words = set[str]()
    debian = ""
    holders = list[PortHolder]()
    callers = set[str]()
    for line in answer.splitlines():
        match line.split():
            case ["entry", "holder", port, unit, *program]:
                holders.append(PortHolder(int(port), unit.removeprefix("-"), " ".join(program)))
            case ["entry", "caller", own, other]:
                callers |= {_parse_address(other)} - {_parse_address(own)}
            case ["entry", "debian", state]:
                debian = state
            case ["entry", word]:
                words.add(word)
    return EntryHostFacts(
        is_installed="installed" in words,
        lacks_rules="open" in words,
        debian_unit=debian,
        holders=tuple(dict.fromkeys(holders)),
        has_foreign_nginx="nginx" in words,
        callers=tuple(sorted(caller for caller in callers if not caller.startswith("127."))),
    )
