"""Runs a `journalctl --grep --output=json`, and prints its entries with the oldest first.

Only with `--reverse` does `--lines` count the matches in each version of systemd.
This file is sent to a machine as text, so it imports only the standard library.
"""

import subprocess
import sys


def main() -> None:
    """The arguments are the command.  Without a match it exits with 1 in silence, which is no failure."""
    output = subprocess.PIPE if "--reverse" in sys.argv else None
    ran = subprocess.run(sys.argv[1:], stdout=output, stderr=subprocess.PIPE, check=False)
    sys.stdout.buffer.writelines(reversed((ran.stdout or b"").splitlines(keepends=True)))
    sys.stderr.buffer.write(ran.stderr)
    sys.exit(0 if (ran.returncode, ran.stderr) == (1, b"") else ran.returncode)


if __name__ == "__main__":
    main()
