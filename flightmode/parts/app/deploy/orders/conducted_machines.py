"""The machines of an order: what the cluster keeps of a change in etcd."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from flightmode.config import Config
from flightmode.model.app.release_watch import ReleaseWatch
from flightmode.model.app.releases import OrderKind, ReleasesRecord
from flightmode.parts.app.deploy.orders.order_session import OrderSession
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import MachineLink
from flightmode.parts.app.machines.lock_scripts import make_conductor_token

_BUILD_SETTINGS: Final = ("build", "python_mirror")
"""A machine that catches up builds as the deploy did."""
_SERVING_SETTINGS: Final = ("static", "health_path", "check_path", "start_s", "stop_s")
"""It takes these from the deploy too, unless `provision` has changed them since."""
_KEPT_SETTINGS: Final = (*_BUILD_SETTINGS, *_SERVING_SETTINGS)


class ConductedMachines(DeployMachines):
    """The machines of an order.  Each record of the deploys is written to etcd before they get their copies."""

    catch_up_advice = "The cluster gives a machine the release when it is back."

    def __init__(
        self,
        config: Config,
        links: Mapping[str, MachineLink],
        keys: Sequence[str],
        session: OrderSession,
        provisioned: Mapping[str, Any],
    ) -> None:
        super().__init__(config, links, session.report, keys, session.record.deploys)
        self._provisioned = provisioned
        self.token = make_conductor_token(session.revision)
        self.watch: ReleaseWatch | None = None
        """The new release's watch, which is stored when the release has reached all machines."""
        self.layers: tuple[str, ...] = ()
        """The keys of the layers, if the order deploys an image."""
        self._session = session

    async def publish_record(self) -> None:
        await self._session.update(self._add_to_record)

    def _add_to_record(self, stored: ReleasesRecord) -> ReleasesRecord:
        """Return the record for etcd.  A deploy that has succeeded also leaves its settings and its watch there."""
        request = self._session.order.request
        layers = {**stored.layers, request.release: self.layers} if self.layers else stored.layers
        kept_layers = {release: keys for release, keys in layers.items() if release in self.record.history}
        stored = replace(stored, deploys=self.record, layers=kept_layers)
        if stored.order and request.kind is OrderKind.DEPLOY and self.record.target == request.release:
            stored = replace(stored, order=replace(stored.order, has_begun=True, previous=self.record.good))
        has_ended = not self.record.target
        if request.kind is OrderKind.DEPLOY and has_ended and self.record.good == request.release:
            settings = {key: value for key, value in request.settings.items() if key in _KEPT_SETTINGS}
            stored = replace(stored, settings=settings, provisioned=self._provisioned, watch=self.watch or stored.watch)
        if stored.watch and stored.watch.release != self.record.good and request.kind is not OrderKind.TRIAL:
            return replace(stored, watch=None)
        return stored


def dump_serving_settings(config: Config) -> dict[str, Any]:
    """Return the settings of [app] for which a later `provision` overrides a deploy."""
    return config.app.model_dump(mode="json", include=set(_SERVING_SETTINGS))


def choose_catch_up_settings(record: ReleasesRecord, provisioned: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of the last deploy that still apply to a machine that catches up."""
    return {
        key: value
        for key, value in record.settings.items()
        if key in _BUILD_SETTINGS or record.provisioned.get(key) == provisioned.get(key)
    }
