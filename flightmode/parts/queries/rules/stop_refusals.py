"""Decides which sessions a person may stop."""

from flightmode.errors import RequestRefused
from flightmode.first_aid.choose_remedies import is_protected_session
from flightmode.model.postgres.postgres_activity import PostgresSession
from flightmode.model.postgres.running_queries import RunningQuery, StopAction


def check_may_stop(session: RunningQuery, action: StopAction) -> None:
    """Raise RequestRefused if the signal would endanger the cluster or a commit, or would have no effect.

    PostgreSQL answers a cancelled wait for the standby with a successful commit, which a failover
    can lose.  A statement that has written may begin that wait at any moment, unless it waits for
    a lock.  A terminated session confirms nothing to its client.
    """
    refused = f"session {session.pid} was left alone, because it"
    identity = PostgresSession(session.pid, kind=session.kind, application=session.application, is_dump=session.is_dump)
    if is_protected_session(identity) or session.application.startswith("flightmode"):
        text = f"{refused} belongs to PostgreSQL, to Flightmode, or to a backup or maintenance tool"
        raise RequestRefused(text, hint="flightmode explain first-aid")
    if session.event == "IPC:SyncRep":
        text = f"{refused} has committed and waits for its standby. A signal would show a commit that has no copy yet"
        raise RequestRefused(text, hint="flightmode status")
    if action is StopAction.TERMINATE:
        return
    terminate = f"flightmode queries --terminate {session.pid}"
    if session.state != "active":
        raise RequestRefused(f"{refused} is {session.state}, and runs no statement to cancel", hint=terminate)
    if session.has_written and not session.event.startswith("Lock:"):
        text = f"{refused} is writing. A cancel that meets its commit would confirm it before the standby has it"
        raise RequestRefused(text, hint=terminate)
