"""[app] of flightmode.toml: the application that Flightmode runs and deploys."""

from typing import ClassVar, Literal, Self

from pydantic import Field, model_validator

from flightmode.config.section import Location, Section, seconds_field
from flightmode.config.staging_site import StagingTable
from flightmode.config.string_patterns import LINE, URL, URL_PATH, Line
from flightmode.model.app.app_paths import PRODUCTION, START_S, AppInstance
from flightmode.model.app.image_release import IMAGE_COMMAND


class Frontend(Section):
    """A front end whose output is not in git. `deploy` builds it on your own computer."""

    command: str = Field(
        pattern=LINE,
        description="The shell command that builds it, like `npm ci && npm run build`. It runs in "
        "the project's directory, in a clean copy of the commit.",
    )
    output: str = Field(
        pattern=LINE,
        description="The folder that the command writes, from the project's directory. It joins the release.",
    )


class Image(Section):
    """Your application is a container image. With this table, `app.command` defaults to `{cmd}`: the image's CMD."""

    dockerfile: str | None = Field(
        default=None,
        pattern=LINE,
        description="The Dockerfile that `deploy` builds on your own computer, from the project's directory. That "
        "directory is the build's context. Default: only `deploy --image` works.",
    )
    options: tuple[Line, ...] = Field(
        default=(), description='More words for `docker build`, like `["--target", "production"]`.'
    )
    platform: Literal["linux/amd64", "linux/arm64"] | None = Field(
        default=None, description="The platform of the application's machines. Default: that of the nodes."
    )
    entrypoint: tuple[Line, ...] | None = Field(
        default=None, description="Replaces the image's ENTRYPOINT, and `[]` removes it. Default: the image's."
    )
    port: int | None = Field(
        default=None,
        ge=1,
        le=65535,
        description="The port on which the image's web server listens, as on the right side of `docker run -p`. It is "
        "the web server's `$PORT`, and applies from the next deploy. Default: `entry.port`.",
    )
    disposable_volumes: tuple[Line, ...] = Field(
        default=(),
        description='The paths in the container whose files may be lost at any time, like `["/app/thumbnails"]`. '
        "`deploy` refuses an image with another VOLUME, and stops before it discards other files. Default: none.",
    )


class Application(Section):
    """Your application. It runs on the machines of `entry.machines`, as an unprivileged user.

    Most changes restart only the application. `health_path`, `check_path`, `run_once` and `database` also restart the
    steward, and a new proxy takes over the clients. The two paths, a new URL in `static`, and the staging site's
    address reload the entry. The agent restarts only for `staging.domain`, and when you add or remove the application.
    """

    instance: ClassVar[AppInstance] = PRODUCTION
    """Where it is installed.  Only `derive_staging_config` makes settings with another one."""

    command: str = Field(
        default="",
        pattern=LINE,
        description="The shell command of the web server. It runs in the release's directory, and "
        "must listen on 127.0.0.1:$PORT. In an image, `{cmd}` stands for its CMD. Default: `{cmd}` with [app.image]. "
        "Otherwise, Flightmode runs no application.",
    )
    project: Location | None = Field(
        default=None,
        description="Your project's directory on your computer. `check` reads it, and `deploy` "
        "sends it. Default: `deploy` sends the current directory.",
    )
    health_path: str | None = Field(
        default=None,
        max_length=200,
        pattern=URL_PATH,
        description="A page that shows that the application runs. It must not use the database. "
        "Default: `entry.health_path`.",
    )
    check_path: str | None = Field(
        default=None,
        max_length=200,
        pattern=URL_PATH,
        description="For an application without a health page: an ordinary page, like `/`. It may "
        "use the database, redirect, or ask for a login. A release fails if it answers 400 or 5xx.",
    )
    workers: dict[Line, Line] = Field(
        default={},
        description="Background processes, by name. Each shell command runs on every machine, "
        "unless `run_once` names it.",
    )
    run_once: tuple[Line, ...] = Field(
        default=(),
        description="The names of `workers` that run on one machine only, such as `celery beat`. "
        "If that machine dies, the worker moves to another.",
    )
    packages: tuple[Line, ...] = Field(default=(), description="The Debian packages that the application needs.")
    python_packages: tuple[Line, ...] = Field(
        default=(),
        description="More Python packages, such as a server that the project does not list. They "
        "never change a version that the project has locked or pinned.",
    )
    python_mirror: str | None = Field(
        default=None,
        pattern=URL,
        description="Where the machines download a Python that Debian lacks: a mirror of uv's "
        "downloads, or your own list of downloads, whose URL ends in `.json`. Default: uv's.",
    )
    frontend: Frontend | None = Field(default=None, description="The front end's build.")
    image: Image | None = Field(default=None, description="The application's container image.")
    secrets_file: Location | None = Field(
        default=None, description="A file of mode 0600 with NAME=value lines, for the application's environment."
    )
    environment: dict[Line, Line] = Field(
        default={},
        description="Variables that are no secrets. `{database.PART}`, `{cache.PART}` and "
        "`{queue.PART}` stand for a part of that address: `url`, `host`, `port`, `name`, `user`, "
        "`password`, or `location`, which is the URL behind its `://`.",
    )
    database: str = Field(
        default="app", pattern=LINE, description="The database of `DATABASE_URL`. Declare it in [databases]."
    )
    build: str = Field(
        default="",
        pattern=LINE,
        description="A shell command that `deploy` runs on each machine after it has installed the "
        "packages, like `python manage.py collectstatic --noinput`.",
    )
    migrate: str = Field(
        default="",
        pattern=LINE,
        description="A shell command that `deploy` runs once, before any machine gets the release.",
    )
    static: dict[Line, Line] = Field(
        default={},
        description="Folders of your project whose files the entry serves, by the start of their "
        'URL, like `"/static/" = "staticfiles"`. They must exist after the build. With [app.image], '
        "a folder is relative to the image's WORKDIR, or absolute.",
    )
    lock_timeout_s: float = seconds_field(
        2.0, 0.1, 600, "How long a migration may keep customers waiting, before it is rolled back."
    )
    start_s: float = seconds_field(START_S, 1, 3600, "How long a release may take to become healthy.")
    stop_s: float = seconds_field(30.0, 1, 3600, "How long the web server may take to stop. Workers have longer.")
    staging: StagingTable = Field(default_factory=StagingTable, description="A site for `flightmode deploy --staging`.")

    @model_validator(mode="after")
    def _default_to_image_command(self) -> Self:
        if self.image is not None and "command" not in self.model_fields_set:
            # The model is frozen.
            object.__setattr__(self, "command", IMAGE_COMMAND)
        return self
