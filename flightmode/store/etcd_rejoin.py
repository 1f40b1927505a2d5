"""Replaces this machine's etcd member by a new one.  Each step may be interrupted and repeated."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from flightmode.errors import StoreError
from flightmode.model.cluster.etcd_start import EtcdSeat, EtcdStartStep, choose_start_step
from flightmode.path_exists import path_exists
from flightmode.polling import Poll
from flightmode.process import durable_write
from flightmode.store import keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.etcd_local_member import LocalEtcdMember
from flightmode.store.etcd_members import EtcdMember, EtcdMembers

_TRIES_S: Final = 30.0
"""Then the unit starts again, and so learns of a change of the nodes."""
_AGAIN_S: Final = 1.0
_ANSWER_S: Final = 2.0

_Answer = tuple[EtcdMembers | None, Sequence[EtcdMember], EtcdSeat]


async def arrange_start(local: LocalEtcdMember) -> dict[str, str] | None:
    """Return the variables with which etcd may start, or None if it must not.  Raises OSError."""
    told = ""
    async with _connect_to_others(local) as stores:
        async for _ in Poll(_TRIES_S, _AGAIN_S):
            members, known, seat = await _ask_majority(local, stores)
            mine, data = _find_own_member(local, known), local.judge_data()
            step = choose_start_step(data, seat, is_rejoining=path_exists(local.rejoining))
            if step is EtcdStartStep.START:
                return {}
            if told != (told := _describe_step(local, step, seat)):
                print(told, file=sys.stderr)
            if step is EtcdStartStep.JOIN:
                local.set_data_aside()
                peers = (f"{local.name if x is mine else x.name or x.id}={x.peer_urls[0]}" for x in known)
                return {"ETCD_INITIAL_CLUSTER_STATE": "existing", "ETCD_INITIAL_CLUSTER": ",".join(peers)}
            try:
                if step is EtcdStartStep.REMOVE and members and mine:
                    durable_write.write_file(local.rejoining, "")
                    await members.remove(mine.id)
                elif step is EtcdStartStep.ADD and members:
                    local.set_data_aside()
                    await members.add(local.peer_url)
            except StoreError as failure:
                print(f"will ask again: {failure}", file=sys.stderr)
    return None


async def claim_vote(local: LocalEtcdMember) -> None:
    """Promote the new member once it has caught up.  There is no time limit."""
    async with _connect_to_others(local) as stores:
        while True:
            await asyncio.sleep(_AGAIN_S)
            members, known, seat = await _ask_majority(local, stores)
            mine = _find_own_member(local, known)
            if members is None or mine is None or seat is not EtcdSeat.TAKEN:
                continue
            if not mine.learner:
                return durable_write.remove_file(local.rejoining)
            try:
                await members.promote(mine.id)
            except StoreError as failure:
                print(f"the new member has no vote yet: {failure}", file=sys.stderr)


@asynccontextmanager
async def _connect_to_others(local: LocalEtcdMember) -> AsyncIterator[list[EtcdStore]]:
    tls = local.build_tls()
    stores = [EtcdStore((url,), tls, clock=time.monotonic, deadline_s=_ANSWER_S) for url in local.others]
    async with AsyncExitStack() as stack:
        for store in stores:
            stack.push_async_callback(store.close)
        yield stores


async def _ask_majority(local: LocalEtcdMember, stores: Sequence[EtcdStore]) -> _Answer:
    """etcd 3.4 lists what the asked member knows.  So that member first proves by a read that it is up to date."""
    key = keys.seat(local.name)

    async def ask(store: EtcdStore) -> _Answer | None:
        try:
            await store.read(key)
            known = await store.members.list()
            # `node replace` writes this key first.  So it is read last, or a successor could pass for our member.
            reserved = (await store.read(key)).entries.get(key)
        except StoreError:
            return None
        seat = classify_seat(_find_own_member(local, known), local.prepared_id, reserved.value if reserved else None)
        return store.members, known, seat

    return next(filter(None, await asyncio.gather(*map(ask, stores))), (None, (), EtcdSeat.UNKNOWN))


def _find_own_member(local: LocalEtcdMember, known: Sequence[EtcdMember]) -> EtcdMember | None:
    return next((each for each in known if local.peer_url in each.peer_urls and each.name in ("", local.name)), None)


def classify_seat(mine: EtcdMember | None, prepared_id: int, reserved: bytes | None = None) -> EtcdSeat:
    """Judge the member that a majority has at this machine's address.  `reserved` is the value of `keys.seat`."""
    if mine is not None and mine.id == prepared_id and mine.learner and not mine.client_urls:
        return EtcdSeat.INVITED
    if reserved not in (None, b"%x" % prepared_id):
        return EtcdSeat.WITHDRAWN
    if mine is None:
        return EtcdSeat.ABSENT
    if mine.client_urls:
        return EtcdSeat.TAKEN
    return EtcdSeat.ANNOUNCED if mine.learner else EtcdSeat.FOUNDER


def _describe_step(local: LocalEtcdMember, step: EtcdStartStep, seat: EtcdSeat) -> str:
    if step is EtcdStartStep.WAIT and seat is EtcdSeat.ABSENT:
        return f"etcd has no member {local.name}. On your own machine: flightmode node replace {local.name} --force"
    if step is EtcdStartStep.WAIT and seat is EtcdSeat.ANNOUNCED:
        return f"{local.name} is being replaced. If that has stopped, on your own machine: flightmode node finish"
    if seat is EtcdSeat.WITHDRAWN:
        return f"`node replace` has taken {local.name} from this machine, so it stays out: flightmode explain FM661"
    return {
        EtcdStartStep.WAIT: f"{local.data} is damaged or gone: waiting for a majority of the other members",
        EtcdStartStep.REMOVE: f"{local.data} is damaged or gone: removing its member",
        EtcdStartStep.ADD: "adding a new member for this machine",
        EtcdStartStep.JOIN: "joining as a new member",
    }[step]
