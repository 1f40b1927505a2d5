## Deletes the releases that are neither kept nor in use.
mkdir -p @at.releases_dir@ @at.archives_dir@ @at.built_markers_dir@
find @at.archives_dir@ -name '.coming.*' -mmin +120 -delete
used=$({
    printf '@at.releases_dir:raw@/%s\n' @keep@
    find @at.current_link@ @at.previous_link@ /proc/[0-9]*/cwd -maxdepth 0 -printf '%l\n' || :
    cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ | tr '\0' '\n'
} 2>/dev/null | grep -aoE '@at.releases_dir:raw@/[0-9a-z-]+' | sort -u)
for each in @at.releases_dir@/* @at.archives_dir@/* @at.images_dir@/*; do
    name=${each##*/}
    [ -e "$each" ] || continue
    if ! echo "$used" | grep -qxF "@at.releases_dir:raw@/$name"; then
        rm -f "@at.built_markers_dir:raw@/$name" "@at.archives_dir:raw@/$name" "@at.images_dir:raw@/$name"
        rm -rf "@at.releases_dir:raw@/$name"
    fi
done
if [ -d @at.chunks_dir@ ]; then
    needed=$(cat /dev/null @at.images_dir@/* 2>/dev/null | grep -oE '[0-9a-f]{64}' || :)
    for each in @at.chunks_dir@/*; do
        case $needed in *"${each##*/}"*) ;; *) rm -f "$each" ;; esac
    done
fi
ls @at.images_dir@/* >/dev/null 2>&1 || rm -rf @at.image_store_dir@
@prune_images:raw@
ls -d @at.releases_dir@/*/rootfs >/dev/null 2>&1 || rm -f @at.directory@/enter-image
@prune_pythons:raw@
