"""Of every tier."""

import gc
import signal

from hypothesis import settings

# A shell's background job ignores SIGINT, and whatever it starts inherits that: programs that the
# tests interrupt would go on.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# How long an example takes says more of what else the machine does.
settings.register_profile("flightmode", deadline=None)
settings.load_profile("flightmode")


def pytest_collection_finish() -> None:
    """Keep the imported modules and the collected tests out of later garbage collections.

    A full collection of them stops all threads of a test for a third of a second, and much longer
    on a busy machine. Some deadlines in the code under test are only one second.
    """
    gc.collect()
    gc.freeze()
