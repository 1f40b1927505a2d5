"""[people], [alerts], [websites] and [dependencies] of flightmode.toml."""

from typing import Literal

from pydantic import Field

from flightmode.config.section import Section, seconds_field
from flightmode.config.string_patterns import CLOCK, DATE, ENDS, LINE, URL, ZONE, Line


class Person(Section):
    """A person who gets alerts.

    Their addresses are in the file `people-NAME` in the secrets directory, one per line.
    `flightmode people add` writes that file. The first person in flightmode.toml is called first.
    """

    name: str = Field(
        default="",
        max_length=60,
        pattern=LINE,
        description="The name shown in alerts and in the history. Default: the table's name.",
    )
    deputy: bool = Field(
        default=False, description="Whether this person is a deputy. While you fly, deputies get alarms first."
    )
    token_ends: str = Field(
        default="",
        pattern=ENDS,
        description="When the token or password in this person's addresses expires, like "
        "2027-05-31, or never. If unset, `flightmode preflight` asks ntfy; it can't find out for "
        "other services.",
    )


class Alerts(Section):
    """When and how often people are alerted."""

    escalate_after_s: float = seconds_field(
        600.0, 30, 86400, "How long a person has to acknowledge an alarm before the next person is called."
    )
    repeat_every_s: float = seconds_field(
        300.0,
        30,
        86400,
        "How soon an alarm is sent again if nobody acknowledges it. After three repeats the "
        "intervals grow, up to an hour.",
    )
    digest_at: str = Field(
        default="08:00",
        pattern=CLOCK,
        description="When the daily summary is sent, in `time_zone`. It is only sent if there is news.",
    )
    time_zone: str = Field(
        default="UTC",
        pattern=ZONE,
        description="Your time zone, like Europe/Berlin. Slow alarms ring only from 09:00 to 21:00 there. "
        "If it is unset, `flightmode people add` writes the zone of your machine.",
    )
    heartbeat_every_s: float = seconds_field(
        60.0,
        10,
        3600,
        "How often a heartbeat is sent to the URL in the secret `heartbeat-url`. Use an external "
        "service, like healthchecks.io, that alerts you when the heartbeats stop. They also stop "
        "during an outage, even a partial one.",
    )
    background_roles: tuple[Line, ...] = Field(
        default=(),
        description="PostgreSQL roles that no customer waits for, like those of reports and "
        "imports. Their long statements and their own errors raise no alarm, and their waits cause no first aid.",
    )
    first_aid: Literal["in-flight", "always", "never"] = Field(
        default="always",
        description="When Flightmode clears lock queues, frees full pools and stops a wraparound by itself. "
        "`flightmode first-aid` and the deputy's button always work.",
    )
    rollback: Literal["in-flight", "always", "never"] = Field(
        default="always",
        description="When to roll back a release of [app] that has server errors, slow pages or failing tasks.",
    )
    domain_registries: str = Field(
        default="https://data.iana.org/rdap/dns.json",
        pattern=URL,
        description="The list of RDAP servers, which report when a domain in [entry], [websites] or "
        "[dependencies] expires. Use IANA's list, or another in the same format (RFC 9224).",
    )


class Website(Section):
    """One of your own websites. Every node asks for it each 10 seconds."""

    url: str = Field(
        pattern=URL,
        description="The page to ask for, like https://shop.example/health. Choose one that uses "
        "the database, and that no cache answers. Redirects within the site are followed.",
    )
    status_below: int = Field(
        default=400, ge=201, le=600, description="An HTTP status below this value counts as healthy."
    )
    contains: str = Field(
        default="",
        max_length=200,
        pattern=LINE,
        description="A text that must be in the first megabyte of the page. Default: any page.",
    )
    certificate_renews: bool = Field(
        default=False,
        description="Whether a tool such as certbot renews the site's certificate without you. If not, "
        "`preflight` needs it to last until you land. A certificate that [entry] orders needs no such key.",
    )
    domain_ends: str = Field(
        default="",
        pattern=DATE,
        description="When the site's domain expires, like 2027-05-31. Set it if the registry "
        "does not publish the date. Default: ask the registry.",
    )


class Dependency(Section):
    """A third-party service. Its failure wakes nobody: your own site belongs in [websites]."""

    url: str = Field(pattern=URL, description="The URL to check, like https://api.stripe.com/healthcheck.")
    status_below: int = Field(
        default=500, ge=200, le=600, description="An HTTP status below this value counts as healthy."
    )
    domain_ends: str = Field(
        default="",
        pattern=DATE,
        description="When the service's domain expires, like 2027-05-31. Set it if the registry "
        "does not publish the date. Default: ask the registry.",
    )
