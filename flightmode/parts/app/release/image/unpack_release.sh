## Unpacks an image as the application's user, runs `app.build` in it, and then makes it read-only.
rm -rf @at.built_markers_dir@/@release@ @home@
install -d -m 750 -o @at.user@ -g @at.user@ @home@
@unpack_in_sandbox:raw@
## The image's code runs next, so no file may keep a setuid or setgid bit.
chmod -R ug-s @home@
@build_in_sandbox:raw@
chown -hR root:@at.user@ @home@
chmod -R u=rwX,g=rX,o= @home@
@flush_home:raw@
## If the running release is an image too, most files are the same in both, and hard links save their space.
## That is safe, because both releases are read-only and have been flushed to disk.
earlier=@at.current_link@/@rootfs@
if [ -f "@at.images_dir:raw@/$(basename "$(readlink @at.current_link@)")" ]; then
    hardlink --quiet --method memcmp --maximize "$earlier/" @home@/@rootfs@
fi
@mark_as_built:raw@
