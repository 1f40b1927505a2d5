## Gives an image to podman as the application's user, and runs `app.build` in it.
rm -rf @at.built_markers_dir@/@release@ @home@
install -d -m 750 -o @at.user@ -g @at.user@ @home@
@install_prune_script:raw@
@load_in_sandbox:raw@
@build_in_sandbox:raw@
chown -hR root:@at.user@ @home@
chmod -R u=rwX,g=rX,o= @home@
@flush_store:raw@
@flush_home:raw@
@mark_as_built:raw@
