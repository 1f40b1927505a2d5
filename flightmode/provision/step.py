"""What is to be done on hosts, as values."""

from dataclasses import dataclass

from flightmode.provision.desired import File


@dataclass(frozen=True, slots=True)
class Step:
    """One thing to do on a host; doing it twice does no harm."""

    title: str
    command: str = ""
    """A shell command; empty for a step that writes `files` or brings the release."""
    stdin: bytes = b""
    """What the command reads: its arguments can be seen by everybody on the host."""
    files: tuple[File, ...] = ()
    """To be put in place at once, or none of them."""
    release: bool = False
    in_turn: bool = False
    """On a cluster that serves only when the host before is back (`turns`): two members of etcd
    that restart together are no quorum, and agents that do renew no lease and tell no proxy who
    leads."""
    meets: bool = False
    """It ends only when enough other hosts are as far: there is no etcd without a quorum."""
    last: bool = False
    """It begins only when nothing else is left to do on any host."""
    reboots: bool = False
    """The host is gone soon after it, and comes back."""
    tells: bool = False
    """What it prints is for whoever typed the command."""
    debian: bool = False
    """It installs packages of Debian's: how long that takes is not up to us."""
    waits: bool = False
    """Its status may be `NOT_YET`: then it is tried again, and people hear what it says."""
    lasts: bool = False
    """It copies data: nobody knows how long that takes."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything to do on one host."""

    name: str
    unfit: tuple[str, ...]
    """Why nothing may be done here; then there are no steps."""
    steps: tuple[Step, ...]
    done: int = 0
    """How many of its steps were done before these."""
    of: int = 0
    """How many there are with those before and after; 0: these are all."""
    has_database: bool = False
    """The host had a database of this cluster already when it was looked at."""
