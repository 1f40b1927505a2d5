"""Names the files in the containers' layers, before a command restarts the application and so discards them."""

from collections.abc import Collection
from typing import Final

from flightmode.errors import ReleaseMisconfigured
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import run_on_each
from flightmode.parts.app.machines.steps import ScanLayers
from flightmode.parts.app.workers.rules.layers import describe_layer_files, parse_layer_scan

_REMEDY: Final = """`flightmode explain FM886` shows how to copy them. Then repeat this with --despite-findings.
If none must be kept, add the path to `disposable_volumes` in [app.image], and run `flightmode provision`."""


async def name_layer_files(
    machines: DeployMachines, names: Collection[str], *, unit: str = "", may_stop: bool = False
) -> None:
    """Warn of the files that a restart on these machines discards, of all units or of one.

    With `may_stop`, it raises ReleaseMisconfigured instead.
    """
    with_layers = [name for name in names if machines.seen[name].has_layers]
    results = await run_on_each(with_layers, lambda name: machines.run_step(name, ScanLayers()))
    lines = []
    for name, result in results.items():
        uptime, _, text = result.out.partition("\n")
        is_number = uptime.replace(".", "", 1).isdecimal()
        layers = parse_layer_scan(text, float(uptime), lambda _: True) if is_number else None
        if layers is None:
            machines.report(Caution(f"{name}: the containers could not be checked for files that a restart discards."))
        else:
            lines += [describe_layer_files(name, layer) for layer in layers.files if unit in ("", layer.unit)]
    if lines and may_stop:
        listed = "".join(f"\n- {line}" for line in lines)
        raise ReleaseMisconfigured(f"this deploy would discard files:{listed}\n{_REMEDY}", changed_nothing=True)
    for line in lines:
        machines.report(Caution(f"warning: {line}. This restart discards them."))
