## Builds a release as the application's user, and then makes it read-only.
@install_tools:raw@
echo "$python" > @at.last_python_file@
rm -rf @at.built_markers_dir@/@release@ @at.images_dir@/@release@ @home@
@open_cache:raw@
install -d -m 750 -o @at.user@ -g @at.user@ @home@ @at.cache_dir@
@build_in_sandbox:raw@
chown -hR root:@at.user@ @home@
chmod -R u=rwX,g=rX,o= @home@
@flush_home:raw@
@close_cache:raw@
@mark_as_built:raw@
