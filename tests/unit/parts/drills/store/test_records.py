"""The writers' reports do not pile up in etcd."""

from flightmode.model.drills.drill import DrillKind, DrillResultRecord, DrillVerdict, WriterReport
from flightmode.parts.drills.rules.state_machine import DrillStep
from flightmode.parts.drills.store.records import DrillRecords
from simulator.memory.store import MemoryCluster, MemoryStore


async def test_the_end_of_a_drill_deletes_the_reports_of_earlier_ones() -> None:
    records = DrillRecords(MemoryStore(MemoryCluster()), "main")
    for name in ("old", "new"):
        await records.store_writer_report(WriterReport(name, proxy=name))
    before, result = await records.read(), DrillResultRecord("new", DrillKind.RESTORE, DrillVerdict.PASSED, "", 0, 1)
    assert await records.store_step(before, DrillStep(before.value, result=result))
    assert [len(await records.read_writer_reports(name)) for name in ("old", "new")] == [0, 1]
