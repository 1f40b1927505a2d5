## Prints each path's mode and owner, and each file's digest and time.  It needs probe_functions.sh.
(set --
for path in @paths@; do
    [ ! -e "$path" ] || set -- "$@" "$path"
done
@hash_unlinked_files@ "$@" 2>/dev/null | for path; do
    read -r digest || digest=-
    [ -f "$path" ] || continue
    [ "$digest" != - ] || digest=$(read_file "$path" 2>/dev/null </dev/null | sha256sum)
    printf 'file\t%s\t%s\n' "$path" "$digest"
done
[ $# = 0 ] || stat --printf 'stat\t%n\t%a %U:%G\t%.Y\n' "$@"
) | awk -F '\t' '$1 == "file" { digest[$2] = substr($3, 1, 64); next }
    digest[$2] == "" { print "held", $3, "-", $2; next }
    { print "held", $3, digest[$2], $2; print "written", $4, $2 }'
