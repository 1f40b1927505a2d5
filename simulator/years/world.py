"""The truth about the cluster: what is left of each need, and since when its end could be known."""

import math
import random
from dataclasses import dataclass
from typing import Final

from simulator.years.plan import BEGIN_S, DAY_S, HOUR_S, Decay, Harm, Need, YearsPlan

_YEAR_S: Final = 365 * DAY_S
_LAPSES: Final = {Harm.DOMAIN_LAPSES: Need.DOMAIN, Harm.TOKEN_LAPSES: Need.TOKEN, Harm.PASSWORD_LAPSES: Need.PASSWORD}
_RENEWED_BEFORE_S: Final = 20 * DAY_S
_NIGHT_AND_REPAIR_S: Final = 14 * HOUR_S
_TREND_S: Final = 4 * DAY_S
"""After this time, steady growth can be told from an import."""
_CAUSES: Final = {
    Need.HTTPS: (Harm.RENEWALS_FAIL,),
    Need.KEYS: (Harm.KEYS_RUN,),
    Need.DISK: (Harm.DATA_GROWS, Harm.FILES_GROW),
    Need.ROOM: (Harm.DATA_GROWS, Harm.FILES_GROW),
    Need.WAL: (Harm.KEY_REVOKED,),
    Need.BACKUP: (Harm.KEY_REVOKED, Harm.BACKUPS_FAIL, Harm.BACKUP_LOOPS),
    Need.PROOF: (Harm.KEY_REVOKED, Harm.REHEARSALS_FAIL, Harm.REHEARSAL_LOOPS),
    Need.CERTIFICATES: (),
    **{need: (harm,) for harm, need in _LAPSES.items()},
}


@dataclass(slots=True)
class Amount:
    """Something that grows steadily."""

    now: float
    usual_rate: float
    more_rate: float = 0.0

    @property
    def rate(self) -> float:
        return self.usual_rate + self.more_rate


class YearsWorld:
    """Both database nodes have the same disk and the same files.  Time passes in hours."""

    def __init__(self, plan: YearsPlan) -> None:
        self.wall_s, self._waiting = BEGIN_S, list(plan.decays)
        self._dice = dice = random.Random(plan.seed)
        self.harms: set[Harm] = set()
        self._bad_until_s: dict[Harm, float] = {}
        self.disk_bytes, self.most_keys = 160e9, 2.0**31
        self.data = Amount(dice.uniform(5e9, 25e9), dice.uniform(0, 4e9) / _YEAR_S)
        self.files = Amount(6e9, 0.0)
        self.keys = Amount(1e6, dice.uniform(0, 5))
        self.copy_bytes = 0.0
        """What a rehearsal takes on the standby."""
        self.passing_bytes = 0.0
        """Temporary files, which come and go."""
        self.ends_s = dict.fromkeys(Need, math.inf)
        """When each need is gone, if things go on as they do."""
        self.ends_s |= {need: BEGIN_S + dice.uniform(0.3, 1) * _YEAR_S for need in _LAPSES.values()}
        self.known_s: dict[Need, float] = {Need.CERTIFICATES: BEGIN_S}
        """Since when a careful person on the nodes could foresee that end."""

    def pass_hour(self) -> None:
        self.wall_s += HOUR_S
        while self._waiting and BEGIN_S + self._waiting[0].day * DAY_S <= self.wall_s:
            self._begin_decay(self._waiting.pop(0))
        for each in (self.data, self.files, self.keys) if self.free_bytes > 0 else (self.keys,):
            each.now += each.rate * HOUR_S
        self.passing_bytes = self._dice.random() * 5e7 + (1e9 if self.wall_s % DAY_S == 2 * HOUR_S else 0)
        for harm, need in _LAPSES.items():
            if self.ends_s[need] - self.wall_s < _RENEWED_BEFORE_S and harm not in self.harms:
                self.ends_s[need] += _YEAR_S
        rate = self.data.rate + self.files.rate
        self.ends_s[Need.DISK] = self.wall_s + self.free_bytes / rate
        self.ends_s[Need.ROOM] = self.wall_s + self.spare_bytes / (rate + self.data.rate)
        self.ends_s[Need.KEYS] = self.wall_s + (self.most_keys - self.keys.now) / self.keys.rate

    @property
    def free_bytes(self) -> float:
        return self.disk_bytes - self.data.now - self.files.now

    @property
    def spare_bytes(self) -> float:
        """What is free beside a rehearsal, as the manual states its needs."""
        return self.free_bytes - self.data.now - 0.12 * self.disk_bytes

    def suffers(self, harm: Harm) -> bool:
        return harm in self.harms or self.wall_s < self._bad_until_s.get(harm, 0.0)

    def has_bad_hours(self, within_s: float) -> bool:
        return self.wall_s < max(self._bad_until_s.values(), default=0.0) + within_s

    def needs_person(self, need: Need) -> bool:
        """Whether it will end unless somebody acts."""
        if need is Need.CERTIFICATES:
            return self.ends_s[need] - self.wall_s < 60 * DAY_S
        return not self.harms.isdisjoint(_CAUSES[need]) or (need is Need.PROOF and self.spare_bytes < 0)

    def is_nearly_gone(self, need: Need) -> bool:
        """Whether customers may lose it before a morning's repair.  One burst can fill a disk's last tenth."""
        if need in (Need.ROOM, Need.WAL, Need.BACKUP, Need.PROOF):
            return False
        if need is Need.DISK and self.free_bytes - self.passing_bytes < 0.1 * self.disk_bytes:
            return True
        return self.ends_s[need] - self.wall_s <= _NIGHT_AND_REPAIR_S

    def note_success(self, need: Need, lasts_s: float) -> None:
        self.ends_s[need] = self.wall_s + lasts_s
        self.known_s.pop(need, None)

    def note_failure(self, need: Need) -> None:
        self.known_s.setdefault(need, self.wall_s)

    def repair(self, need: Need) -> None:
        """Remove the causes, as the runbook says."""
        self.harms -= {*_CAUSES[need]}
        if need in (Need.DISK, Need.ROOM) or (need is Need.PROOF and self.spare_bytes < 0):
            self.harms -= {*_CAUSES[Need.DISK]}
            self.data.more_rate, self.files = 0.0, Amount(6e9, 0.0)
            self.disk_bytes = max(self.disk_bytes, 5 * self.data.now)
        elif need is Need.KEYS:
            self.most_keys = 2.0**63

    def _begin_decay(self, decay: Decay) -> None:
        harm, takes_s = decay.harm, decay.days * DAY_S
        if decay.heals_after_hours:
            self._bad_until_s[harm] = self.wall_s + decay.heals_after_hours * HOUR_S
            return
        self.harms.add(harm)
        if harm in _LAPSES:
            self.ends_s[_LAPSES[harm]], self.known_s[_LAPSES[harm]] = self.wall_s + takes_s, self.wall_s
        elif harm is Harm.KEYS_RUN:
            self.keys.more_rate = (self.most_keys - self.keys.now) / takes_s
            self.known_s[Need.KEYS] = self.wall_s + _TREND_S
        elif harm in _CAUSES[Need.DISK]:
            (self.data if harm is Harm.DATA_GROWS else self.files).more_rate = max(self.free_bytes, 0) / takes_s
            self.known_s[Need.DISK] = self.known_s[Need.ROOM] = self.wall_s + _TREND_S
