"""Errors in setting up the user's application."""

from flightmode.errors.deploy import ProjectUnfit
from flightmode.errors.provision import ProvisionError


class AppSecretsWrong(ProvisionError):
    """The file in `app.secrets_file` is missing or can't be used. Nothing was changed."""

    code = "FM816"
    exit_status = 78
    hint = "flightmode check"


class AppChangeFailed(ProvisionError):
    """The application did not become healthy with the new `[app]` settings or secrets.

    That machine got its previous settings back, and the machines after it were not changed. `flightmode env` also
    restores the machines before it, and your files.
    """

    code = "FM817"
    exit_status = 78
    hint = "flightmode provision"


class ProjectUnclear(ProjectUnfit):
    """`init --app` can't tell how the project's web server starts. Nothing was written."""

    code = "FM836"
    hint = "flightmode init --help"


class DjangoSettingsMissing(ProjectUnfit):
    """Nothing names the settings module of a Django project. Nothing was changed."""

    code = "FM838"
    hint = "flightmode check"


class AppProgramMissing(ProjectUnfit):
    """A command of `[app]` runs a program that the project's packages lack. Nothing was changed."""

    code = "FM837"
    hint = "flightmode check"


class UploadsBucketUnfit(ProvisionError):
    """The application can't use the bucket of `[uploads]`, or its key can reach other data."""

    code = "FM832"
    exit_status = 65
    hint = "flightmode explain FM832"
