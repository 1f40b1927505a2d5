"""What one machine's scheduler has measured in the last minute.  The entry's controller passes it on to the nodes."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class HeavyTraffic:
    """The page or the client with the largest share of the time for which requests have run."""

    name: str
    """Like `GET /orders/*?page`, or an address, or an IPv6 /64."""
    requests: int = 0
    percent: int = 0
    """That share, however small it is."""
    hurt: int = 0
    has_slowed_down: bool = False
    """Whether it is a page that used to be quick."""
    is_usual: bool | None = None
    """Whether it often leads in calm minutes too.  None: the controller has seen no such minute."""


@dataclass(frozen=True, slots=True)
class SchedulerReport:
    """The requests for this machine's application, whichever entry they have reached."""

    limit: int = 0
    """The requests that run now, or the slots for slow ones if those are more."""
    waiting: int = 0
    """The requests in the queue now."""
    requests: int = 0
    """Those that have arrived."""
    late: int = 0
    """Those that were delayed by over 2 s beyond their page's usual time."""
    refused: int = 0
    abandoned: int = 0
    """Those whose client has left after a delay of over 1 s."""
    hurt: int = 0
    """Those that were late, refused or abandoned.  Each counts once."""
    lately_hurt: int = 0
    """Those of them that were hurt in the last 15 s."""
    queued_s: float = 0.0
    """For how long requests had to wait."""
    answers_per_s: float = 0.0
    """During `queued_s`, so this is the capacity."""
    page: HeavyTraffic | None = None
    client: HeavyTraffic | None = None
    strained_s: float = 0.0
    """For how long each report has shown many hurt requests.  The controller adds this."""
