"""What the next failover needs of the standby: that it can serve as the primary does."""

from collections.abc import Iterator, Mapping
from typing import Final

from flightmode.health import finding_codes as lacks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.cluster.failover_readiness_results import CHOSEN_PER_MACHINE
from flightmode.model.cluster.view import JobKind
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.text.plural import format_count, join_first_names
from flightmode.shell_template import sh

_REPLAY_BYTES = 128 << 20
"""About a second's work."""
_NAMED = 5

_PACKAGES: Final[Mapping[str, str]] = {
    "vector": "postgresql-{major}-pgvector",
    "plperl": "postgresql-plperl-{major}",
    "plpython3": "postgresql-plpython3-{major}",
    "pltcl": "postgresql-pltcl-{major}",
}
"""Debian's names, where they are not made from the library's."""

_WORK: Final[Mapping[str, str]] = {
    JobKind.INITDB: "creating its database",
    JobKind.CLONE: "copying the data",
    JobKind.REFILL: "fetching missing WAL from the backups",
    JobKind.COMPLETE: "getting WAL from the witness and the backups",
    JobKind.COPIES: "comparing its WAL with the other copies",
    JobKind.WAL_END: "reading where its WAL ends",
    JobKind.REWIND: "rewinding its data",
    JobKind.START: "starting PostgreSQL",
    JobKind.STOP: "stopping PostgreSQL",
    JobKind.CHECKPOINT: "running a checkpoint",
    JobKind.SYNC_NAMES: "updating the list of standbys that commits wait for",
    JobKind.PREPARE: "setting up its roles and slots",
    JobKind.SETTINGS: "applying its settings",
}
"""The description of each kind of job."""


def check_standbys_stream(facts: HealthFacts) -> Iterator[Finding]:
    """Check that every standby streams from the primary, and is not busy with a job."""
    state = facts.state
    if state is None:
        return
    for member in facts.reporting_databases():
        if member.name == state.leader or member.problem is not None:
            continue
        if member.job is not None and member.name in facts.failover_candidates:
            text = f"{member.name} could not take over now: it is {_describe_job(member.job)}"
            yield lacks.StandbyBusy.build_finding(text, member.name)
        elif not (member.run is PostgresRunState.STANDBY and member.streaming):
            doing = "" if member.job is None else f", {_describe_job(member.job)}"
            how = "receives no changes" if member.run is PostgresRunState.STANDBY else f"is {member.run}"
            text = f"{member.name} does not follow {state.leader}: its PostgreSQL {how}"
            yield lacks.StandbyAstray.build_finding(text + doing, member.name)


def _describe_job(job: str) -> str:
    """Describe a job.  A node of another version may report an unknown one."""
    return f"busy {_WORK.get(job, f'with {job}')}"


def check_replay_lag(facts: HealthFacts) -> Iterator[Finding]:
    """Check the replay lag, because a promotion replays all received WAL before it admits
    clients."""
    for _, standby in facts.primary_standby_pairs():
        behind = standby.position - standby.replayed
        if behind > _REPLAY_BYTES:
            text = (
                f"{standby.name} has every commit, but still has {behind >> 20} MB to replay: "
                "in a failover, writes would stop until that is done"
            )
            yield lacks.ReplayBehind.build_finding(text, standby.name)


def check_extension_libraries(facts: HealthFacts) -> Iterator[Finding]:
    """Check for missing or old libraries.  A standby replays CREATE EXTENSION without them."""
    for member in facts.reporting_databases():
        if member.readiness is None:
            continue
        for missing in member.readiness.missing_libraries:
            library, _, database = missing.partition(" ")
            text = (
                f"{member.name} is missing the library {library}, which the database "
                f"{database.strip('()')} uses: queries that need it fail there"
            )
            remedy = sh(t"apt-get install {_guess_debian_package(library, facts.policy.pg_major)}")
            yield lacks.LibraryMissing.build_finding(text, member.name, remedy)
        if newer := member.readiness.newer_extensions:
            text = f"{member.name} has only an older version of {newer}: queries may fail there"
            yield lacks.ExtensionOlder.build_finding(text, member.name)


def _guess_debian_package(library: str, major: int) -> str:
    """Debian's package of an extension, as far as its library's name tells."""
    name = library.rpartition("/")[2].removesuffix(".so").replace("_", "-")
    return _PACKAGES[name].format(major=major) if name in _PACKAGES else f"postgresql-{major}-{name}"


def check_settings_match(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the standby has the primary's settings,
    because a failover would lose the others."""
    for primary, standby in facts.primary_standby_pairs():
        ours, theirs = primary.readiness, standby.readiness
        if ours is None or theirs is None:
            continue
        differing = {each.partition("=")[0] for each in {*ours.settings} ^ {*theirs.settings}}
        altered = {*(ours.altered or ()), *(theirs.altered or ())}
        names = sorted(differing - (CHOSEN_PER_MACHINE - altered))
        if not names:
            continue
        text = f"{standby.name} and {primary.name} differ in {join_first_names(names, _NAMED)}"
        is_unknown = None in (ours.altered, theirs.altered) or "others" in names
        if is_unknown or altered & differing:
            text += (
                ". A value from ALTER SYSTEM overrides flightmode.toml: remove it with ALTER "
                "SYSTEM RESET on the node that has it"
            )
        yield lacks.SettingsDiffer.build_finding(text, standby.name)


def check_connection_room(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the standby has connections for the primary's clients plus its own."""
    for primary, standby in facts.primary_standby_pairs():
        ours, theirs = primary.readiness, standby.readiness
        if ours is None or theirs is None or theirs.connections_max == 0:
            continue
        if ours.connections + theirs.connections > theirs.connections_max:
            text = (
                f"{standby.name} accepts {format_count(theirs.connections_max, 'client')} and already "
                f"has {theirs.connections}: the {format_count(ours.connections, 'client')} of "
                f"{primary.name} would not all fit (max_connections)"
            )
            yield lacks.RoomMissing.build_finding(text, standby.name)


def check_proxies_reach_standby(facts: HealthFacts) -> Iterator[Finding]:
    """Check that each proxy with sessions on the primary has some on the standby,
    as it normally does.

    The two nodes check at different times, so a proxy that has just started may be in only one result.
    It counts only once the standby has looked for it again.
    """
    for primary, standby in facts.primary_standby_pairs():
        ours, theirs = primary.readiness, standby.readiness
        if ours is None or theirs is None:
            continue
        for address in facts.proxies:
            is_confirmed = theirs.unreached_by is None or address in theirs.unreached_by
            if is_confirmed and address in ours.clients and address not in theirs.clients:
                text = (
                    f"{address} has sessions on {primary.name} and none on {standby.name}: its "
                    f"proxy can't reach {standby.name}, or programs there bypass the proxy"
                )
                yield lacks.ProxyCutOff.build_finding(text, standby.name)
