"""Loads the application in this process, and asks it each question."""

from __future__ import annotations

import errno
import re
import sys
import threading
import traceback
from importlib import import_module
from typing import Callable

from .ask_databases import ask_databases
from .ask_folders import ask_folders
from .ask_keys import ask_keys
from .ask_loopback import ask_mail_server
from .ask_queue_addresses import ask_queue_addresses
from .ask_queues import ask_queues
from .ask_tasks import ask_tasks
from .ask_web import ask_debug_and_hosts, ask_websockets
from .facts import FolderFact
from .load_application import load_application
from .loaded_process import BeganToServe, LoadedProcess, find_django_settings
from .read_settings import find_missing_variables, read_settings

_QUESTION_S = 15
_QUESTIONS = {
    "debugging and the allowed hosts": ask_debug_and_hosts,
    "the signing key": ask_keys,
    "the database": ask_databases,
    "uploads": ask_folders,
    "WebSockets": ask_websockets,
    "the queues' addresses": ask_queue_addresses,
    "queues and caches": ask_queues,
    "the mail server": ask_mail_server,
    "Celery's tasks": ask_tasks,
}


def ask_application(process: LoadedProcess, words: list[str]) -> None:
    """Fill `process.facts`.  An application that fails on its way is asked about what it has set up until then."""
    facts = process.facts
    failure = None
    # These references keep the application's objects alive.
    kept: list[object] = []
    process.watch_load()
    try:
        kept.append(load_application(words, facts))
        if urls := getattr(find_django_settings(), "ROOT_URLCONF", None):
            import_module(urls)
    except BaseException as error:
        kept += [error, *(frame.f_globals for frame, _ in traceback.walk_tb(error.__traceback__))]
        if not isinstance(error, BeganToServe):
            failure = error
            facts.load_error = type(error).__name__
    process.lost_modules = [item for item in kept if type(item) is dict]
    process.index_objects()
    try:
        read_settings(process)
    except Exception as error:
        failure = failure or error
    if failure is not None:
        _note_failure(process, failure)
        if "django.conf" in sys.modules and not facts.framework:
            # The rest of the settings could have changed any value.
            return
    for subject, question in _QUESTIONS.items():
        # No signal interrupts a driver that waits in C.
        thread = threading.Thread(target=_ask_question, args=(process, subject, question), daemon=True)
        thread.start()
        thread.join(_QUESTION_S)
        if thread.is_alive():
            facts.unasked.append(f"{subject}: no answer within {_QUESTION_S} s")
            facts.failed_questions.append(subject)


def _ask_question(process: LoadedProcess, subject: str, question: Callable[[LoadedProcess], None]) -> None:
    try:
        question(process)
    except BaseException as error:
        process.facts.unasked.append(f"{subject}: {process.describe_error(error)}")
        process.facts.failed_questions.append(subject)


def _note_failure(process: LoadedProcess, error: BaseException) -> None:
    facts = process.facts
    own = [frame for frame in traceback.extract_tb(error.__traceback__) if process.is_own_file(frame.filename)]
    where = f" ({process.shorten_path(own[-1].filename)}, line {own[-1].lineno})" if own else ""
    facts.load_error = process.describe_error(error) + where
    facts.missing = find_missing_variables(process, error)
    if any(frame.f_code.co_name == "create_async_engine" for frame, _ in traceback.walk_tb(error.__traceback__)):
        facts.lacks_async_url = "psycopg" in str(error)
    # Without a frame of the project, the probe itself may have looked in the wrong place.  In an image, a wrapper
    # that the probe has skipped may choose another Python.
    if isinstance(error, ModuleNotFoundError) and own and not facts.lacks_async_url and not facts.is_image:
        facts.missing_module = error.name or ""
    if process.sqlite_files and re.search("unable to open database file|readonly database", str(error)):
        modules = (str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_tb(error.__traceback__))
        if not any(module.startswith(("django.db.backends", "sqlalchemy", "peewee")) for module in modules):
            facts.refused_sqlite = process.shorten_path(process.sqlite_files[-1])
    for cause in (error, error.__cause__):
        # Linux checks the mode of an existing file before it sees the read-only mount.
        if isinstance(cause, OSError) and cause.errno in (errno.EROFS, errno.EACCES):
            path = str(cause.filename)
            if (is_file := path in process.written_files) or path in process.made_folders:
                facts.refused_write = FolderFact("", process.shorten_path(path), False, True, is_file)
