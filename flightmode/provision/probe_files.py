"""The lines of a host's facts script that look at files.  Pure."""

import shlex
from collections.abc import Iterable


def render_file_probe(paths: Iterable[str]) -> str:
    """Print each path's mode and owner, and each file's digest and time.  It needs `render_probe_functions`.

    A node has over a hundred paths, so one `stat` serves them all.
    """
    return f"""(set --
for path in {shlex.join(paths)}; do
    [ ! -e "$path" ] || set -- "$@" "$path"
    [ ! -f "$path" ] || {{ printf 'file\\t%s\\t' "$path"; read_file "$path" 2>/dev/null | sha256sum || echo; }}
done
[ $# = 0 ] || stat --printf 'stat\\t%n\\t%a %U:%G\\t%.Y\\n' "$@"
) | awk -F '\\t' '$1 == "file" {{ digest[$2] = substr($3, 1, 64); next }}
    digest[$2] == "" {{ print "held", $3, "-", $2; next }}
    {{ print "held", $3, digest[$2], $2; print "written", $4, $2 }}' """.rstrip()
