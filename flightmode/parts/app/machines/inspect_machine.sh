## Prints a line `key value` for each fact that a deploy needs.
echo "now $(date +%s)"
for each in @needed@; do [ -e "$each" ] || echo "missing $each"; done
[ ! -e @at.current_link@ ] || echo "current $(basename "$(readlink @at.current_link@)")"
for each in @at.built_markers_dir@/*; do
    [ ! -f "$each" ] || [ ! -d "@at.releases_dir:raw@/${each##*/}" ] || echo "built ${each##*/}"
done
@inspect_workers:raw@
@inspect_layers:raw@
for each in @at.passed_marker@ @at.migrated_marker@ @at.incompatible_marker@ @at.deploy_record_file@; do
    [ ! -e "$each" ] || printf '%s %s\n' "${each##*/}" "$(cat "$each")"
done
