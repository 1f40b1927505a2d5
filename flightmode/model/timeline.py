"""Timeline histories, and where two of them diverge (PostgreSQL manual, 26.3.5 Timelines)."""

from dataclasses import dataclass

from flightmode.model.lsn import NOWHERE, Lsn


@dataclass(frozen=True, slots=True)
class Switch:
    """One line of a .history file: `timeline` ended at `end`, where the next timeline began."""

    timeline: int
    end: Lsn


@dataclass(frozen=True, slots=True)
class History:
    """A server's current timeline and its ancestors, oldest first."""

    timeline: int
    ancestors: tuple[Switch, ...] = ()

    def end_of(self, timeline: int) -> Lsn | None:
        """Return the LSN up to which the WAL of `timeline` belongs to this history.

        Returns None for the current timeline, which has no end, and NOWHERE for a timeline that is
        not in this history.
        """
        if timeline == self.timeline:
            return None
        for switch in self.ancestors:
            if switch.timeline == timeline:
                return switch.end
        return NOWHERE

    def contains(self, timeline: int, position: Lsn) -> bool:
        """Whether a server at `position` of `timeline` is an ancestor of (or on) this history."""
        end = self.end_of(timeline)
        return end is None or position <= end


def parse(timeline: int, text: str) -> History:
    """Parse the .history file of `timeline` (timeline.c defines the format)."""
    switches = []
    for line in text.splitlines():
        fields = line.partition("#")[0].split()
        if len(fields) >= 2:
            switches.append(Switch(int(fields[0]), Lsn.parse(fields[1])))
    return History(timeline, tuple(switches))
