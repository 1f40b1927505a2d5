"""The steps that a runner accepts: the conductor encodes one as JSON, and the runner validates and runs it."""

import asyncio
import json
import tempfile
from collections.abc import Callable, Mapping
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Final

from pydantic import BaseModel, Field, TypeAdapter, ValidationError

from flightmode.config import Config, parse_config
from flightmode.config.release_settings import apply_release_settings
from flightmode.errors import FlightmodeError
from flightmode.machine.processes import TOML
from flightmode.parts.app.deploy.migration_steps import ChangeHold, GrantHold, Migrate, ReadMigrationEvents, StopTasks
from flightmode.parts.app.deploy.steps import RestartUnit, StopApplication, Switch
from flightmode.parts.app.machines.steps import (
    AcquireLock,
    CheckHealth,
    FindChangedFiles,
    FindLeftoverStep,
    ForgetBuild,
    FreeDiskSpace,
    HashArchives,
    Inspect,
    MachineStep,
    PruneReleases,
    ReadLastPasswordChange,
    ReceiveArchive,
    ReleaseLock,
    RenewLock,
    SaveRecord,
    ScanLayers,
    SendArchive,
)
from flightmode.parts.app.release.check.steps import ProbeRelease
from flightmode.parts.app.release.image.steps import (
    ListChunks,
    MakeDirectories,
    PrepareImage,
    ReceiveChunk,
    SendChunk,
    UnpackImage,
)
from flightmode.parts.app.release.source.steps import (
    Build,
    InstallBuildTools,
    ListPythons,
    ReadWheelSurvey,
    RequireBuildTools,
    SurveyWheels,
)
from flightmode.parts.app.release.static.steps import (
    CollectStaticFiles,
    InstallStaticCatalog,
    ReadEntrySettings,
    RequireStaticSetting,
    TransferStaticFiles,
)
from flightmode.parts.app.workers.steps import PauseWorkers, ResumeWorkers
from flightmode.remote.port import RemoteCommandResult

RUNNER_STEPS: Final[Mapping[str, type[MachineStep]]] = {
    step.__name__: step
    for step in (
        *(AcquireLock, RenewLock, ReleaseLock, FindLeftoverStep),
        *(Inspect, ReadLastPasswordChange, FindChangedFiles, ScanLayers, SaveRecord),
        *(HashArchives, SendArchive, ReceiveArchive, ForgetBuild, FreeDiskSpace, PruneReleases),
        *(ListPythons, Build, SurveyWheels, ReadWheelSurvey, RequireBuildTools, InstallBuildTools),
        *(MakeDirectories, PrepareImage, ListChunks, SendChunk, ReceiveChunk, UnpackImage),
        *(ProbeRelease, Migrate, ReadMigrationEvents, GrantHold, StopTasks, ChangeHold),
        *(RequireStaticSetting, CollectStaticFiles, TransferStaticFiles, InstallStaticCatalog, ReadEntrySettings),
        *(CheckHealth, PauseWorkers, ResumeWorkers, Switch, StopApplication, RestartUnit),
    )
}
"""Don't rename these classes: their names are sent to the runners, which may have another version of Flightmode."""

REFUSED: Final = 126
"""The exit status of a step that has not run."""
_ENVIRONMENT: Final = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}


class _Request(BaseModel):
    name: str
    fields: dict[str, Any]
    token: Annotated[str, Field(pattern="^order-[0-9]{1,18}$")]
    settings: dict[str, Any]


_build_adapter: Callable[..., TypeAdapter[MachineStep]] = cache(TypeAdapter)
"""Returns the JSON codec of a step's class.  It is cached, because building it costs far more than using it."""


def encode_step(step: MachineStep, token: str, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the JSON that `execute_step` takes.  `settings` replace some keys of the machine's [app]."""
    fields = _build_adapter(type(step)).dump_python(step, mode="json")
    return {"name": type(step).__name__, "fields": fields, "token": token, "settings": dict(settings)}


def render_request(request: Mapping[str, Any], config: Config) -> str:
    """Return the shell command of an encoded step.  Raises ValueError or ConfigInvalid if it is no valid step."""
    parsed = _Request.model_validate(request)
    if parsed.name not in RUNNER_STEPS:
        raise ValueError(f"it knows no step {parsed.name[:80]!r}. Run `flightmode upgrade`")
    step = _build_adapter(RUNNER_STEPS[parsed.name]).validate_json(json.dumps(parsed.fields))
    return step.render(apply_release_settings(config, parsed.settings), parsed.token)


async def execute_step(step: Mapping[str, Any], stdin: bytes | None, toml: Path = TOML) -> RemoteCommandResult:
    """Run an encoded step to its end.  A step that is refused or can't start has the status REFUSED."""
    try:
        text = await asyncio.to_thread(toml.read_text)
        command = render_request(step, parse_config(text, base=toml.parent, name=str(toml)))
        return await _run_shell(command, stdin)
    except ValidationError as failure:
        first_error = failure.errors(include_url=False)[0]
        reason = f"{'.'.join(map(str, first_error['loc']))[:200]}: {first_error['msg']}"
    except (ValueError, OSError, FlightmodeError) as failure:
        reason = str(failure)
    return RemoteCommandResult(REFUSED, "", f"the runner refuses the step: {reason}")


async def _run_shell(command: str, stdin: bytes | None) -> RemoteCommandResult:
    """Run the command from a file, because the kernel limits the length of an argument."""
    with tempfile.NamedTemporaryFile("w", prefix="flightmode-step-") as script:
        script.write(command)
        script.flush()
        pipe = asyncio.subprocess.PIPE
        stdin_source = pipe if stdin else asyncio.subprocess.DEVNULL
        process = await asyncio.create_subprocess_exec(
            "/bin/sh", script.name, stdin=stdin_source, stdout=pipe, stderr=pipe, cwd="/", env=_ENVIRONMENT
        )
        out, err = await process.communicate(stdin or None)
        status = await process.wait()
    return RemoteCommandResult(status, out.decode(errors="replace"), err.decode(errors="replace"))
