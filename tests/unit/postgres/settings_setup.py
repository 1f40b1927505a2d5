"""The setup that `test_settings.py` shares with other tests."""


def values_in(conf: str) -> dict[str, str]:
    pairs = (line.split(" = ", 1) for line in conf.splitlines() if " = " in line)
    return {name: value.strip("'") for name, value in pairs}
