"""The setup that `test_behind.py` shares with other tests."""


class Records:
    async def read(self) -> bytes:
        return b"{}"
