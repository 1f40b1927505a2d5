"""A finding of the release check, and how the findings of two releases are compared.  Pure."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class ReleaseSetup:
    """What flightmode.toml says about the application."""

    domains: Sequence[str]
    """The first one gets the health checks."""
    home: str
    secrets_file: str
    command: str = ""
    workers: Sequence[str] | None = ()
    """The commands of workers.  None if the site needs no workers."""
    jobs: Sequence[str] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    has_cache: bool = False
    cache_evicts: bool = False
    has_bucket: bool = False
    disposable_volumes: Sequence[str] = ()
    entrypoint: Sequence[str] = ()
    """An image's ENTRYPOINT, without an init such as tini.  Empty if the probe was started through it."""
    is_image_command: bool = False
    """Whether `command` is the image's CMD."""
    replaces_release: bool = False
    """Whether another release runs.  `provision` would start a new worker in that one."""


@dataclass(frozen=True, slots=True)
class ReleaseFinding:
    """A fault with its remedy."""

    text: str
    remedy: tuple[str, ...] = ()
    is_sure: bool = False
    """Whether the fault is definite.  Only then can it stop a deploy."""
    explains_crash: bool = False
    """Whether it can make a migration or a start fail.  The error of such a step repeats it."""
    faults: tuple[str, ...] = ()
    """What two releases are compared by, if the text lists several faults, or has details that may differ."""

    def __str__(self) -> str:
        return "\n    ".join((self.text, *self.remedy))

    def format_as_item(self) -> str:
        """Return it for an error's list, in which the remedy must stand deeper than the wrapped text."""
        return f"- {self}".replace("\n", "\n  ")


AdmitEntrypoint = Callable[[Sequence[ReleaseFinding]], Awaitable[bool]]
"""Takes the findings that are known without the image's ENTRYPOINT, and returns whether that may run, and migrate."""


def list_definite_faults(findings: Iterable[ReleaseFinding]) -> frozenset[str]:
    """Return the faults of the sure findings, in a form that is the same for each release that has them."""
    return frozenset(fault for finding in findings if finding.is_sure for fault in finding.faults or (finding.text,))


def has_new_fault(finding: ReleaseFinding, running_faults: frozenset[str]) -> bool:
    """Whether a finding is sure, and the running release lacks it.  Only then is a deploy a change for the worse."""
    return not list_definite_faults([finding]) <= running_faults
