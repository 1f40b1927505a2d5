"""Where the application lives on its machines.  `provision`, `deploy` and the jobs share this."""

from dataclasses import dataclass
from typing import Final

START_S: Final = 60.0
"""The default of `app.start_s`."""
USER: Final = "flightmode-app"
HOME: Final = "/var/lib/flightmode-app"
"""The only directory that the application may write, apart from its private /tmp."""
ROOT: Final = "/opt/flightmode-app"
RELEASES: Final = f"{ROOT}/releases"
"""Each release is a directory here, with its own `.venv`."""
PROJECT_LINK: Final = ".flightmode-project"
"""A relative link in a release, to the project's directory.  Without it, that is the release."""
CURRENT: Final = f"{ROOT}/current"
"""A link to the release that runs.  Without it, the units don't start."""
RECORD: Final = f"{ROOT}/deploys.json"
"""Names the release that all machines should run."""
DIRECTORY: Final = "/etc/flightmode/app"
JOB_SETTINGS: Final = f"{DIRECTORY}/jobs.json"
ENVIRONMENT: Final = f"{DIRECTORY}/environment"
"""For systemd's `EnvironmentFile`: the user's secrets and our variables.  Only root reads it."""
SECRETS_FILE: Final = "secrets/app.env"
"""Where `init` and `env set` put the user's secrets, in the cluster's directory."""
RUN: Final = f"{DIRECTORY}/run"
"""The script `run RELEASE_DIRECTORY COMMAND`.  It runs a shell command in the project's directory,
behind links, with the release's `.venv/bin` first on the PATH.  In an image, it runs the command there."""
WEB_UNIT: Final = "flightmode-app.service"
WORKER_PREFIX: Final = "flightmode-worker-"
JOB_RUN_PREFIX: Final = "flightmode-job@"


def worker_unit(name: str) -> str:
    """Return the unit of one of `app.workers`."""
    return f"{WORKER_PREFIX}{name}.service"


@dataclass(frozen=True, slots=True)
class AppInstance:
    """One installation of the application: production or the staging site.

    They share no user, directory, unit or lock.  The constants above are production's.
    """

    prefix: str
    """Each name begins with it."""
    directory: str
    slice: str
    container_id_base: int
    """On the machine, a container's user N is this plus N.  Only its root is `user`.  systemd uses none of them."""

    @property
    def container_ids(self) -> str:
        """The range of those IDs, as nft writes it."""
        return f"{self.container_id_base + 1}-{self.container_id_base + 65535}"

    @property
    def user(self) -> str:
        return f"{self.prefix}-app"

    @property
    def home(self) -> str:
        return f"/var/lib/{self.user}"

    @property
    def root(self) -> str:
        return f"/opt/{self.user}"

    @property
    def temporary_dir(self) -> str:
        """Has a directory for each unit, which sees it as its /tmp."""
        return f"/var/cache/{self.user}-tmp"

    @property
    def releases_dir(self) -> str:
        return f"{self.root}/releases"

    @property
    def current_link(self) -> str:
        return f"{self.root}/current"

    @property
    def deploy_record_file(self) -> str:
        return f"{self.root}/deploys.json"

    @property
    def archives_dir(self) -> str:
        """The source of each release, for a machine that is added later."""
        return f"{self.root}/archives"

    @property
    def images_dir(self) -> str:
        """Has the `ImageRelease` of each release that is an image.  Only root writes here."""
        return f"{self.root}/images"

    @property
    def chunks_dir(self) -> str:
        """The images' layers, for later images and for a machine that is added later."""
        return f"{self.root}/chunks"

    @property
    def image_store_dir(self) -> str:
        """Podman's store.  Only the units that load an image may write it."""
        return f"/var/lib/containers/{self.user}"

    @property
    def containers_dir(self) -> str:
        """Has the mounts that containers need: their user namespace, and the file system of their writable layers."""
        return f"{self.root}/containers"

    @property
    def containers_unit(self) -> str:
        """Makes those mounts."""
        return f"containers-{self.user}.service"

    @property
    def built_markers_dir(self) -> str:
        """Has a file for each complete release, which names its Python.  Only root writes here."""
        return f"{self.root}/built"

    @property
    def last_python_file(self) -> str:
        """Names the Python of the last build, so that one that fails need not download it again."""
        return f"{self.built_markers_dir}/.python"

    @property
    def cache_dir(self) -> str:
        return f"{self.root}/cache"

    @property
    def distrusted_releases_file(self) -> str:
        """Lists the releases whose bytecode no build may reuse."""
        return f"{self.root}/distrusted-releases"

    @property
    def log_file(self) -> str:
        return f"{self.root}/output.log"

    @property
    def check_log_file(self) -> str:
        return f"{self.root}/check.log"

    @property
    def previous_link(self) -> str:
        return f"{self.root}/previous"

    @property
    def passed_marker(self) -> str:
        return f"{self.root}/passed"

    @property
    def migrated_marker(self) -> str:
        return f"{self.root}/migrated"

    @property
    def incompatible_marker(self) -> str:
        """Names the last attempt whose migration has left a schema that the earlier releases don't fit."""
        return f"{self.root}/incompatible"

    @property
    def environment_file(self) -> str:
        return f"{self.directory}/environment"

    @property
    def run_script(self) -> str:
        return f"{self.directory}/run"

    @property
    def run_image_program(self) -> str:
        return f"{self.directory}/run-image"

    @property
    def run_in_network_program(self) -> str:
        return f"{self.directory}/run-in-network"

    @property
    def prune_images_script(self) -> str:
        """Removes from podman's store what no release needs.  Each load of an image writes it."""
        return f"{self.directory}/prune-images"

    @property
    def deploy_dir(self) -> str:
        """Holds the lock of its deploys, and the script of a step."""
        return f"/run/{self.prefix}-deploy"

    @property
    def boot_hold_file(self) -> str:
        """The staging site never has this file."""
        return f"/run/{self.prefix}-leases/boot.hold"

    @property
    def first_start_marker(self) -> str:
        """While it exists, an image's web server starts for the first time, and no worker or job starts."""
        return f"{self.deploy_dir}/first-start"

    @property
    def lock_owner_file(self) -> str:
        return f"{self.deploy_dir}/owner"

    @property
    def build_unit(self) -> str:
        return self.unit_name("build")

    @property
    def check_unit(self) -> str:
        return self.unit_name("release-check")

    @property
    def migrate_unit(self) -> str:
        return self.unit_name("migrate")

    @property
    def web_unit(self) -> str:
        return self.unit_name("app")

    def worker_unit_name(self, name: str) -> str:
        """Return the unit of one of `app.workers`."""
        return self.unit_name(f"worker-{name}")

    def unit_name(self, part: str) -> str:
        """Return the service of a part, like `build`."""
        return f"{self.prefix}-{part}.service"


PRODUCTION: Final = AppInstance("flightmode", DIRECTORY, "system-flightmode_app.slice", 1_900_000_000)
STAGING: Final = AppInstance(
    "flightmode-staging", "/etc/flightmode/staging-app", "system-flightmode_staging.slice", 1_900_100_000
)
BOOT_HOLD: Final = PRODUCTION.boot_hold_file
"""While it exists, no worker and no job starts.  It is empty until the machine is known to be behind."""
