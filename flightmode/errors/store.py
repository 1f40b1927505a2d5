"""Errors of the store (etcd), FM1xx."""

from flightmode.errors.base import FlightmodeError


class StoreError(FlightmodeError):
    """A problem with the store (etcd)."""

    code = "FM100"
    exit_status = 69
    hint = "flightmode status"


class StoreUnknown(StoreError):
    """The outcome of an etcd request is unknown: a timeout, no leader, or a broken connection.

    The request may have been carried out, may be carried out later, or never.
    The caller must assume nothing (S1): it waits or asks again.
    """

    code = "FM101"
    retry = True
    hint = "flightmode status"


class StoreRefused(StoreUnknown):
    """A TLS error: this node and etcd do not trust each other's certificates.

    The outcome counts as unknown, but trying again won't help.
    """

    code = "FM102"
    exit_status = 77
    retry = False
    hint = "flightmode check"


class StoreReadOnly(StoreError):
    """etcd serves reads but accepts no writes: it is over its quota, or its disks are full or hang.

    The primary keeps serving, and no standby can take over.
    """

    code = "FM103"
    retry = True
    hint = "flightmode explain FM103"


class OrderUnsigned(StoreError):
    """A node has refused an order in etcd: no database node has signed it, or it is an old copy."""

    code = "FM628"
    hint = "flightmode explain FM628"


class RecordUnreadable(StoreError):
    """This version can't read a record in the store, or a line of a journal."""

    code = "FM110"
    exit_status = 65
    hint = "flightmode --version"
