"""shellcheck reads the shell that the product sends to hosts, and the repository's scripts."""

import ast
import re
import subprocess
from pathlib import Path

import pytest

from flightmode.program_files import PLACEHOLDER
from tests.house.rendered_scripts import render_scripts
from tests.house.shellcheck import ShellFinding, run_shellcheck, unpack_scripts

ROOT = Path(__file__).parents[2]
PRODUCT = ROOT / "flightmode"
TEMPLATES = [path for path in PRODUCT.rglob("*.sh") if re.search("(?m)^## ", path.read_text())]
"""The files for `render_program`.  shellcheck reads them with their values."""

FALSE_FINDINGS = (
    ("SC2010", "! ls -A | grep -qv", "it asks only whether any other name is there"),
    ("SC2012", "ls /etc/systemd/system | sed", "a unit's name has no white space"),
    ("SC2012", 'key=$(ls "$keys"/*.asc', "a Debian package names these files"),
    ("SC2012", "ls -tr /var/lib/flightmode/", "it sorts our own logs by time"),
    ("SC2012", '$(ls -dr "$store"/[0-9]', "a log's name has only digits, and the receiver checks each name"),
    ("SC2013", "/proc/[0-9]*/c", "each line is a process's number or its path in /proc"),
    ("SC2015", "flightmode-worker-*.service 2>/dev/null || true", "any failure means an empty list"),
    ("SC2015", "&& systemctl reload flightmode-proxy.service &&", "the last command is for a failure of any other"),
    ("SC2015", "install -m 600 /dev/null /opt/flightmode-app/output.log &&", "the last command is for any failure"),
    ("SC2015", '[ -d "$each" ] && [ ! -L "$each" ]', "all commands before `||` are tests"),
    ("SC2015", "sysctl -q --system || true", "in a container, both commands fail"),
    ("SC2030", "cd /; linked=;", "each subshell walks a path of its own"),
    ("SC2031", '[ -z "$linked" ] ||', "the same subshell has set it"),
    ("SC2034", "read -r token pid who", "the first field is skipped"),
    ("SC2034", "read ready <../wal/answers", "it only waits for a line"),
    ("SC2035", "systemctl enable --quiet *.service", "these units are ours, and begin with `flightmode-`"),
    ("SC2046", '$(echo "$said" | tail -n 3)', "the lines are joined into one"),
    ("SC2046", "[ $(df -B1M --output=avail", "it drops the spaces before the number"),
    ("SC2046", "systemctl enable --quiet $(ls", "it is a list of units"),
    ("SC2046", "setpriv $(stat -Lc", "these are two options"),
    ("SC2086", "test $MAINPID &&", "it is a number or empty, and a `test` without arguments fails"),
    ("SC2086", " $units", "it is a list of units"),
    ("SC2086", '"$@" $missing', "it is a list of packages"),
    ("SC2086", "--reinstall $half", "it is a list of packages"),
    ("SC2086", "[ $free -ge 50 ]", "it drops the spaces before the number"),
    ("SC2086", "}' $since", "it is a number"),
    ("SC2129", ">> /run/flightmode-adoption/said", "it is a matter of style"),
    ("SC2143", "ls -A 2>&1 | grep -vx", "it is a matter of style"),
    ("SC2154", 'kill -HUP "$pid"', "the outer script exports it"),
    ("SC2155", "export PGPASSWORD=", "the command before it has checked the file"),
    ("SC2162", "read ready <../wal/answers", "it only waits for a line"),
    ("SC2238", "base64 -d > command", "that is the file's name"),
    ("SC3045", "ulimit -d ", "dash and bash both have it"),
)
"""Each code, a part of its line, and why the line is right.

They are not comments in the scripts: a changed unit restarts its service, and many scripts are one line.
"""

NOT_READ = {
    "config/app.py": "a message",
    "config/rules/app_rules.py": "a message",
    "config/text/settings_reference.py": "an example",
    "decide/major_upgrade/follower.py": "a message",
    "decide/major_upgrade/leader.py": "a message",
    "demo/lab/cgroup.py": "one line, which needs a cgroup and never reaches a host",
    "health/node_checks.py": "a message",
    "operations/monitoring/grafana.py": "PromQL",
    "parts/app/machines/run_image.py": "regular expressions",
    "parts/exports/dump_rewriter.py": "SQL",
    "parts/history/rules/status_page_assets.py": "JavaScript",
    "parts/imports/postgres/role_checks.py": "a message",
    "parts/app/project/draft/compose_syntax.py": "a regular expression",
    "parts/staging/postgres/password_verifier.py": "a regular expression",
    "postgres/adopt/obstacles.py": "a message",
    "postgres/adopt/client_lockout_warnings.py": "a message",
    "postgres/health/collation_dependent_indexes.py": "SQL",
    "postgres/major_upgrade/find_untrusted_code.py": "SQL",
    "postgres/sql/scram_verifier.py": "a regular expression",
    "provision/checks/oldest_supported_release.py": "a message",
}
"""The modules whose strings look like shell and are not rendered, and what these strings are."""

_SHELL = re.compile(r'\$\((?!\?)|; then\b|; do\b|>/dev/null|>&2| \|\| (true|exit|\{)|\bset -e| && |\besac\b|"\$\w')


@pytest.fixture(scope="module")
def rendered() -> list[str]:
    return list(dict.fromkeys(render_scripts()))


@pytest.fixture(scope="module")
def scripts(rendered: list[str]) -> list[str]:
    return list(dict.fromkeys(script for text in rendered for script in unpack_scripts(text)))


def list_shell_lines(source: str) -> list[str]:
    """List the lines of a module's strings that look like shell.  Docstrings don't count."""
    if not _SHELL.search(source):
        return []
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    values = [node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
    lines = (line for value in values if isinstance(value, str) for line in value.splitlines())
    return [line.strip() for line in lines if _SHELL.search(line)]


def is_excused(finding: ShellFinding, code: str, part: str) -> bool:
    return finding.code == code and part in finding.line


@pytest.mark.slow
def test_shellcheck_finds_nothing_in_the_rendered_scripts(scripts: list[str], tmp_path: Path) -> None:
    findings = run_shellcheck(scripts, tmp_path)
    real = [each for each in findings if not any(is_excused(each, code, part) for code, part, _ in FALSE_FINDINGS)]
    assert not real, "\n".join(f"{each.report}\n    {each.line}" for each in real)
    stale = [part for code, part, _ in FALSE_FINDINGS if not any(is_excused(each, code, part) for each in findings)]
    assert stale == [], "remove these from FALSE_FINDINGS"


@pytest.mark.slow
def test_each_module_with_shell_has_at_least_half_of_it_rendered(rendered: list[str], scripts: list[str]) -> None:
    """Not all of it: quoting changes some lines, and others depend on a rare state of the host."""
    everything, unread = "\n".join([*rendered, *scripts]), set()
    for path in PRODUCT.rglob("*.py"):
        lines = list_shell_lines(path.read_text())
        if 2 * sum(line in everything for line in lines) < len(lines):
            unread.add(str(path.relative_to(PRODUCT)))
    assert unread == NOT_READ.keys(), "render a module's scripts in rendered_scripts.py, or correct NOT_READ"


def test_each_line_of_a_template_is_rendered(scripts: list[str]) -> None:
    everything = "\n".join(scripts)
    for path in TEMPLATES:
        pieces = PLACEHOLDER.split(re.sub(r"(?m)^ *##.*\n", "", path.read_text()))[::2]
        assert all(piece.strip() in everything for piece in pieces), f"render {path} in rendered_scripts.py"


def test_a_mistake_is_found_wherever_a_script_is_wrapped(tmp_path: Path) -> None:
    texts = (
        "rm $plain",
        "flock /run/lock sh -c 'rm $inner'",
        "printf '%s\\n' 'rm $sandboxed' > /run/deploy/script",
        '[Service]\nExecStartPre=-+/bin/sh -c "echo \\"100%%\\"; rm $$unit"\n',
        "printf %s '[Service]\nExecStart=/bin/sh -c \"rm $$written\"\n' > one.service",
    )
    findings = run_shellcheck((script for text in texts for script in unpack_scripts(text)), tmp_path)
    unquoted = {each.line for each in findings if each.code == "SC2086"}
    assert unquoted == {"rm $plain", "rm $inner", "rm $sandboxed", 'echo "100%"; rm $unit', "rm $written"}


@pytest.mark.slow
def test_shellcheck_finds_nothing_in_the_script_files() -> None:
    files = [ROOT / "dev", *ROOT.glob(".ci/*"), ROOT / "tests/integration/proxy/drivers/missing"]
    files += [path for folder in ("flightmode", "requirements", "tests") for path in (ROOT / folder).rglob("*.sh")]
    argv = ["shellcheck", "--norc", "--external-sources", "--format=gcc", *sorted({*files} - {*TEMPLATES})]
    ran = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
