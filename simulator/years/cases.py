"""Short plans with one kind of decay each.  An earlier version of the rules failed most of them."""

from typing import Final

from simulator.years.plan import Decay, Habit, Harm, YearsPlan

CASES: Final = {
    "day-825": YearsPlan(days=40, age_days=790),
    "no-backups": YearsPlan(days=30, decays=(Decay(3.6, Harm.KEY_REVOKED),), habit=Habit.ACKNOWLEDGES),
    "hung-backup": YearsPlan(days=15, decays=(Decay(3, Harm.BACKUP_HANGS),)),
    "failing-backups": YearsPlan(days=25, decays=(Decay(3, Harm.BACKUPS_FAIL),)),
    "slow-archive": YearsPlan(days=95, backup=(("archive_every_s", 900),)),
    "domain": YearsPlan(days=45, decays=(Decay(3, Harm.DOMAIN_LAPSES, 40),), zone="Asia/Kolkata"),
    "growing-data": YearsPlan(days=45, decays=(Decay(3, Harm.DATA_GROWS, 100),)),
    "growing-files": YearsPlan(days=45, decays=(Decay(3, Harm.FILES_GROW, 50),)),
    "tight-rehearsal": YearsPlan(
        days=25, decays=(Decay(3, Harm.FILES_GROW, 25),), backup=(("rehearse_every_days", 1),), work_hours=3
    ),
    "password": YearsPlan(days=13, decays=(Decay(3, Harm.PASSWORD_LAPSES, 9),)),
    "rare-backups": YearsPlan(
        days=40, decays=(Decay(25, Harm.DATA_GROWS, 30),), habit=Habit.ACKNOWLEDGES, backup=(("every_hours", 72),)
    ),
    "endless-backup": YearsPlan(days=15, decays=(Decay(3, Harm.BACKUP_LOOPS),)),
    "endless-rehearsal": YearsPlan(
        days=32, decays=(Decay(9, Harm.REHEARSAL_LOOPS),), backup=(("rehearse_every_days", 3),)
    ),
    "no-renewal": YearsPlan(days=92, decays=(Decay(55, Harm.RENEWALS_FAIL),), habit=Habit.ACKNOWLEDGES),
}
