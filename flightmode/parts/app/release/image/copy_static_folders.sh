## Copies the folders of [app.static] out of each image that lacks them, as the application's user.
## A release with a `rootfs` has all of its files on the disk already.
for release in @releases@; do
    home=@at.releases_dir@/$release
    if [ ! -f @at.images_dir@/"$release" ] || [ -d "$home/rootfs" ]; then continue; fi
    [ "$(cat "$home/static-setting" 2>/dev/null)" != @setting@ ] || continue
    rm -rf "$home/static-setting" "$home"/@files@
    install -d -m 750 -o @at.user@ -g @at.user@ "$home"/@files@
    if ! @systemd_run@ --property="ReadWritePaths=$home/@files:raw@" @at.run_script@ "$home" @copy@ own </dev/null >&2; then
        rm -rf "$home"/@files@
        ## An old release must not stop the deploy that replaces it.
        [ "$release" != @target@ ] || exit 1
        continue
    fi
    chown -hR root:@at.user@ "$home"/@files@
    chmod -R u=rwX,g=rX,o=,ug-s "$home"/@files@
    ln -sfn @files@/@project_link@ "$home"/@project_link@
    @flush:raw@
    echo @setting@ > "$home/static-setting"
done
