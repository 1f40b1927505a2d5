"""Errors of flightmode.toml and the files that it names, FM4xx."""

from flightmode.errors.base import FlightmodeError


class ConfigError(FlightmodeError):
    """flightmode.toml, or a file that it names, has a mistake."""

    code = "FM400"
    exit_status = 78
    hint = "flightmode check"


class ConfigMissing(ConfigError):
    """flightmode.toml was not found, or can't be read."""

    code = "FM401"
    exit_status = 66
    hint = "flightmode init --help"


class ConfigInvalid(ConfigError):
    """flightmode.toml has mistakes. The message lists all of them."""

    code = "FM402"
    hint = "flightmode check"

    def __init__(self, name: str, problems: tuple[str, ...], *, hint: str | None = None) -> None:
        count = "1 mistake" if len(problems) == 1 else f"{len(problems)} mistakes"
        super().__init__("\n  ".join((f"{name} has {count}:", *problems)), hint=hint)
        self.problems = problems


class FileUnsafe(ConfigError):
    """A key or password file is readable by users other than its owner."""

    code = "FM410"
    exit_status = 77
    hint = "flightmode check"


class FileMissing(ConfigError):
    """A certificate, key or password file that flightmode.toml names is missing."""

    code = "FM411"
    exit_status = 66
    hint = "flightmode init --help"


class FilesAlreadyExist(ConfigError):
    """The files already exist. `flightmode init` and `regain` never overwrite anything."""

    code = "FM403"
    exit_status = 73
    hint = "flightmode init --help"


class DirectoryUnwritable(ConfigError):
    """`flightmode init`, `regain` or `env` can't write to the given directory."""

    code = "FM404"
    exit_status = 73
    hint = "flightmode init --help"


class CertificateInvalid(ConfigError):
    """A certificate has expired, does not match its key, or is not signed by the cluster's CA."""

    code = "FM412"
    hint = "flightmode init --help"
