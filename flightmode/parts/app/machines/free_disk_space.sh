## Frees disk space, and fails unless another release fits.
@prune_releases:raw@
size=$(du -sm @at.current_link@/ 2>/dev/null | cut -f 1)
needed=$((2 * ${size:-0} + @extra_mb@))
cached=$(du -sm @at.cache_dir@ 2>/dev/null | cut -f 1)
[ "${cached:-0}" -le $((3 * ${size:-0} + @cache_mb@)) ] || rm -rf @at.cache_dir@
## This starts podman several times.  An image's load and the end of a deploy do it in any case.
[ @free_mb:raw@ -ge $needed ] || @prune_images:raw@
[ @free_mb:raw@ -ge $needed ] || rm -rf @at.cache_dir@
free=$((@free_mb:raw@))
if [ $free -lt $needed ]; then
    echo "the disk of @at.root:raw@ has $free MB free, and a new release needs $needed MB"
    exit 1
fi
