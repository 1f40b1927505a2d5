"""GET /limits: the things that run out, as the stewards have measured them."""

from flightmode.model.monitoring.resource_limits import LIMITS_DUTY, LimitsAnswer, LimitsReport, files_report_name
from flightmode.store import codec, keys
from flightmode.store.port import Store


async def build_limits_answer(store: Store, cluster: str, wall_s: float, running_s: float) -> LimitsAnswer:
    """Build the answer of GET /limits.  Raises StoreUnknown."""
    taken = await store.read(keys.steward_prefix(cluster))
    leaders, nodes = (keys.duty_report(cluster, LIMITS_DUTY), keys.duty_report(cluster, files_report_name("x"))[:-1])
    names = (key for key in sorted(taken.entries) if key == leaders or key.startswith(nodes))
    found = (codec.load_from_snapshot(LimitsReport, taken, key) for key in names)
    reports = tuple(each for each in found if each is not None)
    return LimitsAnswer(wall_s=wall_s, running_s=running_s, reports=reports)
