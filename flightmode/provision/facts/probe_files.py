"""The lines of a host's facts script that look at files.  Pure."""

import shlex
from collections.abc import Iterable
from typing import Final

# Source: open(2), O_PATH.  Such a descriptor opens nothing, and the kernel tells where its file really is.
_HASH_UNLINKED: Final = r"""
my ($O_PATH, %held, %digest) = 010000000;
for my $path (@ARGV) {
    sysopen(my $file, $path, $O_PATH) or next;
    my $name = "/proc/self/fd/" . fileno $file;
    $held{$name} = [$path, $file] if -f $name && readlink($name) eq $path;
}
if (%held && open my $sums, "-|", "sha256sum", keys %held) {
    /^(\w{64})  (.+)/ and $digest{$held{$2}[0]} = $1 while <$sums>;
}
print $digest{$_} // "-", "\n" for @ARGV;
"""
"""Prints a line for each path: its digest, or `-` unless it is a readable file to which no link leads."""
_INHERIT_DESCRIPTORS: Final = "$^F = 1 << 20;"


def render_file_probe(paths: Iterable[str]) -> str:
    """Print each path's mode and owner, and each file's digest and time.  It needs `render_probe_functions`.

    A node has over a hundred paths, so one `stat` and one `sha256sum` serve them.  Only a file behind a link
    is read by itself, because root may have to give up its rights for it.
    """
    return f"""(set --
for path in {shlex.join(paths)}; do
    [ ! -e "$path" ] || set -- "$@" "$path"
done
perl -e {shlex.quote(_INHERIT_DESCRIPTORS + _HASH_UNLINKED)} -- "$@" 2>/dev/null | for path; do
    read -r digest || digest=-
    [ -f "$path" ] || continue
    [ "$digest" != - ] || digest=$(read_file "$path" 2>/dev/null </dev/null | sha256sum)
    printf 'file\\t%s\\t%s\\n' "$path" "$digest"
done
[ $# = 0 ] || stat --printf 'stat\\t%n\\t%a %U:%G\\t%.Y\\n' "$@"
) | awk -F '\\t' '$1 == "file" {{ digest[$2] = substr($3, 1, 64); next }}
    digest[$2] == "" {{ print "held", $3, "-", $2; next }}
    {{ print "held", $3, digest[$2], $2; print "written", $4, $2 }}' """.rstrip()
