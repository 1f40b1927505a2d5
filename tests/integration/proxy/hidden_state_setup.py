"""The setup that `test_hidden_state.py` shares with other tests."""

from tests.integration.proxy.frames import Wire, words

MAJORS = ("14", "15", "16", "17", "18", "19")


def answer(wire: Wire, request: bytes) -> tuple[list[str], list[bytes]]:
    """Return the answer and its notices."""
    wire.send(request)
    told = wire.until_ready()
    return words(told), [body for tag, body in told if tag == "N"]
