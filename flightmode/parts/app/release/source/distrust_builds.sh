## Deletes the build cache, and marks the releases whose bytecode no build may reuse.
set -e
umask 022
[ -d @at.releases_dir@ ] || exit 0
if [ -d @at.deploy_dir@ ] && [ -n "$(@find_leftover_step:raw@)" ]; then
    echo "a deploy is running there" >&2
    exit 1
fi
rm -rf @at.cache_dir@
@flush_root:raw@
@list_as_distrusted:raw@
