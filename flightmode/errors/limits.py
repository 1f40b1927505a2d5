"""The codes of things that run out or expire."""

from flightmode.errors.notify import AlertOnly


class XidsRunOut(AlertOnly):
    """Transaction IDs are running out. At the end, PostgreSQL refuses all writes."""

    code = "FM979"
    hint = "flightmode explain FM979"


class MultixactsRunOut(AlertOnly):
    """Multixact IDs or their members are running out. At the end, many writes fail."""

    code = "FM980"
    hint = "flightmode explain FM980"


class KeysRunOut(AlertOnly):
    """A sequence or an integer key is running out, or a sequence is behind its key."""

    code = "FM981"
    hint = "flightmode explain FM981"


class InodesRunOut(AlertOnly):
    """A file system is running out of inodes. At the end, no file can be created on it."""

    code = "FM982"
    hint = "flightmode explain FM982"


class SlotHoldsWal(AlertOnly):
    """A replication slot holds so much WAL that it will be invalidated, or already is."""

    code = "FM983"
    hint = "flightmode explain FM983"


class TemporaryFilesGrow(AlertOnly):
    """The temporary files of queries are filling a disk."""

    code = "FM984"
    hint = "flightmode explain FM984"


class ExpiresSoon(AlertOnly):
    """A role's password expires, or a table's last partition ends."""

    code = "FM985"
    hint = "flightmode explain FM985"


class VacuumOff(AlertOnly):
    """Autovacuum is off, for the whole server or for a table."""

    code = "FM986"
    hint = "flightmode explain FM986"


class VacuumHeldBack(AlertOnly):
    """An old transaction, a replication slot or a standby keeps vacuum from cleaning up."""

    code = "FM987"
    hint = "flightmode explain FM987"


class LimitsUnknown(AlertOnly):
    """Resource usage (IDs, sequences, inodes) could not be measured, so nobody would be warned of exhaustion."""

    code = "FM988"
    hint = "flightmode explain FM988"


class TableFillsDisk(AlertOnly):
    """One table is growing so fast that it will fill the primary's disk."""

    code = "FM995"
    hint = "flightmode explain FM995"


class WritesStopped(AlertOnly):
    """The primary's disk is full, so clients can only read until space is freed."""

    code = "FM996"
    hint = "flightmode explain FM996"


class IndexInvalid(AlertOnly):
    """An index is invalid, and nobody is building it. No query uses it, and a unique one may allow duplicates."""

    code = "FM998"
    hint = "flightmode explain FM998"


class UpdatesOverdue(AlertOnly):
    """A machine has waited 45 days for security updates, a restart or a reboot."""

    code = "FM890"
    hint = "flightmode explain FM890"


class SystemSupportEnds(AlertOnly):
    """A machine's release of Debian or Ubuntu is near or past its end of life."""

    code = "FM891"
    hint = "flightmode explain FM891"


class PostgresSupportEnds(AlertOnly):
    """The cluster's major version of PostgreSQL is near or past its end of life."""

    code = "FM892"
    hint = "flightmode explain FM892"
