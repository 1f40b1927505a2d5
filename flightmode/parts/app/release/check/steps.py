"""The step that loads a built release on one machine.  Pure."""

import base64
import io
import json
import zipfile
from dataclasses import asdict, dataclass
from pathlib import Path

from flightmode.config import Config
from flightmode.parts.app.machines.sandbox import compute_entrypoint_s, render_migration_limits, run_in_sandbox
from flightmode.parts.app.machines.steps import LockedStep, Release
from flightmode.parts.app.release.check.probe import main
from flightmode.parts.app.release.check.probe.facts import ANSWER_BYTES, CLUSTER_URL_VARIABLE, ReleaseProbeRequest
from flightmode.shell_template import sh


@dataclass(frozen=True, slots=True)
class ProbeRelease(LockedStep):
    """Load the release without serving it, and print its `ReleaseFacts`."""

    release: Release
    request: ReleaseProbeRequest

    def render_change(self, config: Config) -> str:
        return run_probe(config, self.release, pack_probe(), self.request)


def pack_probe() -> bytes:
    """Return the folder probe/ as a zip file that Python can run."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as files:
        files.writestr("__main__.py", "from flightmode_probe.main import main\nmain()\n")
        for path in sorted(Path(main.__file__).parent.glob("*.py")):
            files.writestr(f"flightmode_probe/{path.name}", path.read_bytes())
    return packed.getvalue()


def run_probe(
    config: Config, release: str, probe: bytes, request: ReleaseProbeRequest, *, environment_file: str = ""
) -> str:
    """Return the script that runs the packed probe in the application's sandbox, and prints its answer."""
    at = config.app.instance
    file = f"{at.deploy_dir}/probe.pyz"
    python = '${FLIGHTMODE_ENTER_IMAGE:+"$FLIGHTMODE_ENTER_IMAGE"} python'
    arguments = [file, json.dumps(asdict(request))]
    start = sh(t"exec {python:raw} {arguments}")
    # The probe starts its last load within `load_s`.  If memory runs out, it dies before the running application.
    within_s = 2 * request.load_s + 10
    if request.runs_entrypoint:
        # The program that runs a release which Flightmode 0.3 has unpacked lacks this mode.
        start = sh(t"""[ ! -d rootfs ] || exit 1
{render_migration_limits(config):raw}
export {CLUSTER_URL_VARIABLE:raw}="$DATABASE_URL"
exec "$FLIGHTMODE_ENTER_IMAGE" check {arguments}""")
        within_s += compute_entrypoint_s(config)
    limits = [f"TimeoutStartSec={round(within_s)}", "OOMScoreAdjust=1000"]
    return f"""echo {base64.b64encode(probe).decode()} | base64 -d > {file}
{run_in_sandbox(config, at.check_unit, release, start, limits, ":", environment_file=environment_file)}
tail -c {ANSWER_BYTES} {at.check_log_file}"""
