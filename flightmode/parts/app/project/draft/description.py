"""The draft of [app] that `init --app` derives from a project's files."""

from dataclasses import dataclass, field

from flightmode.errors import ProjectUnfit


@dataclass(slots=True)
class ProjectDescription:
    """The settings of [app], with the reasons for them.  Each reader of the project adds to it."""

    dockerfile: str = ""
    """It is empty for a build from source."""
    image_options: list[str] = field(default_factory=list)
    entrypoint: list[str] | None = None
    port: int | None = None
    """The port on which the image listens."""
    is_port_free: bool = False
    """Whether it can be `entry.port` too, so that no request needs forwarding."""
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
    cache_eviction: str = ""
    """Empty for the default."""
    requires_tls: bool = False
    """Whether it refuses a database without TLS, as code for Heroku often does."""

    generated: list[str] = field(default_factory=list)
    """The secrets that may be any random text."""
    needed: list[str] = field(default_factory=list)
    """The variables that seem to have no default, and that only the user knows."""
    optional: list[str] = field(default_factory=list)
    """The other variables that the project reads."""
    lacks_settings: bool = False
    """Whether Django starts only if a variable or an option names its settings."""
    lacks_frontend: str = ""
    """What the user must write into [app.frontend], if the site needs a build that is unclear."""
    start_gaps: list[str] = field(default_factory=list)
    """Warnings about an image that hold while its own CMD starts it."""
    lacks_static: str = ""
    """A warning about an image that holds until `app.build` is set."""
    lacks_migration: str = ""
    """A warning about an image that holds until `app.migrate` is set."""
    lacks_worker: str = ""
    """A warning that holds until [app.workers] has an entry."""
    lacks_jobs: str = ""
    """A warning that holds until [jobs] has an entry."""
    lacks_retry_middleware: bool = False
    """Whether it is a Django project that does not run a request again after a failover."""
    unreadable: list[str] = field(default_factory=list)
    """A sentence for each file that can't be parsed, so that the draft lacks what it declares."""
    left_out: list[str] = field(default_factory=list)
    """What the project declares and the draft lacks, each with the reason.  Only `init` shows them."""
    guesses: list[str] = field(default_factory=list)
    """A sentence for each decision, which `init` shows to the user."""
    gaps: list[str] = field(default_factory=list)
    """What the draft lacks, each with its remedy.  Only `deploy` judges what the settings become."""

    def note_unreadable(self, error: ProjectUnfit) -> None:
        """Keep the error's first line, which names the file and its fault."""
        if (problem := error.message.partition("\n")[0]) not in self.unreadable:
            self.unreadable.append(problem)
