"""Errors of `flightmode deploy` and `flightmode rollback`, FM82x."""

from flightmode.errors.provision import ProvisionError, StepFailed


class ProjectUnfit(ProvisionError):
    """The project can't be sent: it is no git commit, lists no packages, or would be incomplete."""

    code = "FM820"
    exit_status = 65
    hint = "flightmode deploy --help"


class DeployBusy(ProvisionError):
    """Another deploy is changing the machines. Wait until it has ended."""

    code = "FM821"
    exit_status = 75
    retry = True
    hint = "flightmode status"


class UploadRefused(ProvisionError):
    """A node has no room for a release's archive, or can't write it. Nothing was changed."""

    code = "FM868"
    exit_status = 69
    hint = "flightmode status"


class BuildFailed(ProvisionError):
    """A release's packages could not be installed, `app.build` has failed, or the disk is full."""

    code = "FM822"
    exit_status = 65
    hint = "flightmode check"


class MigrationFailed(ProvisionError):
    """`app.migrate` has failed, or was stopped (docs/how-to/migrations.md). No machine got the release."""

    code = "FM823"
    exit_status = 65
    hint = "git show --stat"


class ReleaseUnhealthy(ProvisionError):
    """The application did not become healthy after a restart. A new release was rolled back."""

    code = "FM824"
    exit_status = 65
    hint = "flightmode status"


class DeployUnfinished(StepFailed):
    """A deploy was interrupted. Run the same command again to continue."""

    code = "FM825"


class DeployOutcomeUnknown(StepFailed):
    """The command did not see how a deploy or rollback ended. Run it again: it watches the same order."""

    code = "FM870"


class MachineLeftOut(ProvisionError):
    """One of the application's machines does not answer, or was left out with `--without`."""

    code = "FM826"
    exit_status = 69
    hint = "flightmode status"


class NoEarlierRelease(ProvisionError):
    """The machines have no release to which `flightmode rollback` could go."""

    code = "FM827"
    exit_status = 66
    hint = "flightmode deploy --help"


class PythonUnfit(ProjectUnfit):
    """The project's files ask for a Python that does not exist, or contradict each other."""

    code = "FM828"
    hint = "git grep -n -i python -- '*.python-version' '*runtime.txt' '*pyproject.toml' '*Pipfile'"


class LockStale(ProjectUnfit):
    """A lock file does not match the packages that the project asks for. Nothing was changed."""

    code = "FM829"
    hint = "uv lock"


class FrontendFailed(ProvisionError):
    """`app.frontend.command` has failed, or has written no output. Nothing was changed."""

    code = "FM830"
    exit_status = 65
    hint = "flightmode deploy --help"


class ReleaseMisconfigured(ProvisionError):
    """A new release or new settings would be broken or unsafe, so the change was stopped."""

    code = "FM831"
    exit_status = 65
    hint = "flightmode explain FM831"


class ImageUnavailable(ProvisionError):
    """This computer can't get the image: a tool is missing, the registry refuses, or the disk is full."""

    code = "FM839"
    exit_status = 69
    hint = "flightmode deploy --help"


class ImageBuildFailed(ProvisionError):
    """The build of `app.image.dockerfile` has failed. Nothing was changed."""

    code = "FM840"
    exit_status = 65
    hint = "flightmode deploy --help"


class CiSecretInvalid(ProvisionError):
    """`FLIGHTMODE_DEPLOY_SECRET` is empty, cut off, or not a secret that `flightmode ci add` has printed."""

    code = "FM872"
    exit_status = 78
    hint = "flightmode ci add --help"


class CiSecretNotInstalled(ProvisionError):
    """A database node could not be made to admit a new secret for CI. No secret was made."""

    code = "FM873"
    exit_status = 69
    hint = "flightmode status"


class CiSecretNotRevoked(ProvisionError):
    """A machine may still admit a removed secret for CI, or reuse its builds. Repeat the command when it answers."""

    code = "FM874"
    exit_status = 75
    retry = True
    hint = "flightmode ci remove --help"


class ChangeUnsettled(DeployUnfinished):
    """The target release of the machines is undetermined."""

    code = "FM884"


class ChunksMissing(DeployUnfinished):
    """Neither the upload nor any machine has all layers of the image."""

    code = "FM885"
