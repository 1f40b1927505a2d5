"""Timeline histories, and where two of them diverge (PostgreSQL manual, 26.3.5 Timelines)."""

from dataclasses import dataclass

from flightmode.model.wal.lsn import NOWHERE, Lsn


@dataclass(frozen=True, slots=True)
class TimelineSwitch:
    """One line of a .history file: `timeline` ended at `end`, where the next timeline began."""

    timeline: int
    end: Lsn


@dataclass(frozen=True, slots=True)
class TimelineHistory:
    """A server's current timeline and its ancestors, oldest first."""

    timeline: int
    ancestors: tuple[TimelineSwitch, ...] = ()

    @property
    def timelines(self) -> tuple[int, ...]:
        """All timelines of this history, oldest first."""
        return (*(each.timeline for each in self.ancestors), self.timeline)

    def timeline_end_lsn(self, timeline: int) -> Lsn | None:
        """Return the LSN up to which the WAL of `timeline` belongs to this history.

        Returns None for the current timeline, which has no end, and NOWHERE for a timeline that is
        not in this history.  A later switch can have a lower LSN: a restore that stops before its
        target timeline begins still names that timeline as its parent.
        """
        if timeline == self.timeline:
            return None
        for at, switch in enumerate(self.ancestors):
            if switch.timeline == timeline:
                return min(each.end for each in self.ancestors[at:])
        return NOWHERE

    def find_skip_after(self, left: int) -> int | None:
        """Return the first timeline after `left`, if it has skipped a number."""
        following = next((each for each in self.timelines if each > left), None)
        return None if following == left + 1 else following

    def truncate_at(self, timeline: int) -> TimelineHistory:
        """Return the history of one of `timelines`."""
        return TimelineHistory(timeline, self.ancestors[: self.timelines.index(timeline)])

    def contains_position(self, timeline: int, position: Lsn) -> bool:
        """Whether a server at `position` of `timeline` is an ancestor of (or on) this history."""
        end = self.timeline_end_lsn(timeline)
        return end is None or position <= end


@dataclass(frozen=True, slots=True)
class StoredTimeline:
    """The highest timeline in the backup repository, also if a copy of the cluster stored it."""

    system_identifier: str
    highest: int


def parse_history_file(timeline: int, text: str) -> TimelineHistory:
    """Parse the .history file of `timeline` (timeline.c defines the format)."""
    switches = []
    for line in text.splitlines():
        fields = line.partition("#")[0].split()
        if len(fields) >= 2:
            switches.append(TimelineSwitch(int(fields[0]), Lsn.parse(fields[1])))
    return TimelineHistory(timeline, tuple(switches))


def render_history_file(history: TimelineHistory) -> str:
    """Return the content of a .history file."""
    return "".join(f"{each.timeline}\t{each.end}\tswitch\n" for each in history.ancestors)


def history_file_name(timeline: int) -> str:
    """Return the name of a timeline's .history file."""
    return f"{timeline:08X}.history"
