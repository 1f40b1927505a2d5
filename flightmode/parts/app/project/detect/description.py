"""What `init --app` has found out about a project."""

from dataclasses import dataclass, field


@dataclass(slots=True)
class ProjectDescription:
    """The settings of [app], with the reasons for them.  Each reader of the project adds to it."""

    command: str = ""
    build: list[str] = field(default_factory=list)
    migrate: list[str] = field(default_factory=list)
    workers: dict[str, str] = field(default_factory=dict)
    run_once: list[str] = field(default_factory=list)
    packages: list[str] = field(default_factory=list)
    python_packages: list[str] = field(default_factory=list)
    static: dict[str, str] = field(default_factory=dict)
    frontend: dict[str, str] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    uses_redis: bool = False
    requires_tls: bool = False
    """Whether it refuses a database without TLS, as code for Heroku often does."""

    generated: list[str] = field(default_factory=list)
    """The secrets that may be any random text."""
    needed: dict[str, str] = field(default_factory=dict)
    """The variables that only the user knows, each with the file that reads it."""
    optional: list[str] = field(default_factory=list)
    """The other variables that the project reads."""
    safeguards: dict[str, str] = field(default_factory=dict)
    """The variables without which the application runs unsafely, each with what happens then."""
    lacks_settings: bool = False
    """Whether Django starts only if a variable or an option names its settings."""
    lacks_frontend: str = ""
    """What the user must write into [app.frontend], if the site needs a build that is unclear."""
    lacks_retry_middleware: bool = False
    """Whether it is a Django project that does not run a request again after a failover."""
    guesses: list[str] = field(default_factory=list)
    dangers: list[str] = field(default_factory=list)
    """What no setting can repair, each with its remedy."""
