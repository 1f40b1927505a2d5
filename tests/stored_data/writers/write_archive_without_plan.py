"""Writes `release.tar.gz`: the archive of a small project's commit."""

import subprocess
import sys
import tempfile
from pathlib import Path

from flightmode.config.app import Application
from flightmode.operations.app.commit import pack

with tempfile.TemporaryDirectory() as directory:
    project = Path(directory)
    (project / "requirements.txt").write_text("gunicorn\n")
    (project / "shop.py").write_text("application = None\n")
    git = ["git", "-C", directory, "-c", "user.name=shop", "-c", "user.email=shop@example.com"]
    for words in (["init", "--quiet"], ["add", "."], ["commit", "--quiet", "--message=shop"]):
        subprocess.run([*git, *words], check=True)
    packed = pack(project, "HEAD", Application(command="gunicorn shop"))
    Path(sys.argv[1], "release.tar.gz").write_bytes(packed.archive)
