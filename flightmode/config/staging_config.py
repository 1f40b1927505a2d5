"""Derives the settings with which the code of a deploy works on the staging site."""

from typing import ClassVar

from flightmode.config.app import Application
from flightmode.config.schema import Config
from flightmode.config.staging_site import StagingTable, find_staging_machine
from flightmode.model.app import STAGING, Instance


class _StagingApplication(Application):
    instance: ClassVar[Instance] = STAGING


def derive_staging_config(config: Config) -> Config:
    """Return the settings in which the staging site is the application, on its one machine."""
    table = config.app.staging
    entry = {
        "domains": (table.domain,),
        "machines": (find_staging_machine(config),),
        "port": table.port,
    }
    app = {
        "secrets_file": table.secrets_file,
        "workers": {name: config.app.workers[name] for name in table.workers},
        "run_once": (),
        "staging": StagingTable(),
    }
    return config.model_copy(
        update={
            "entry": config.entry.model_copy(update=entry),
            "app": _StagingApplication.model_construct(**(dict(config.app) | app)),
            "jobs": {name: config.jobs[name] for name in table.jobs},
        }
    )
