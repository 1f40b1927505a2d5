## Makes a release the current one, restarts the units, and checks them.
rm -f @at.passed_marker@
[ ! -L @at.current_link@ ] || ln -sfn "$(readlink @at.current_link@)" @at.previous_link@
ln -sfn @at.releases_dir@/@release@ @at.current_link@.new
## A job may start at any moment, so the units can enter an image for as long as the link leads to one.
if [ -f @at.images_dir@/@release@ ]; then
@prepare_for_image:raw@
fi
@replace_current_link:raw@
[ -f @at.images_dir@/@release@ ] || @prepare_for_source:raw@
@publish_static_files:raw@
since=$(date +%s)
## The check must see the workers run, whichever release the nodes want.
rm -f @at.boot_hold_file@
@restart_units:raw@
@resume_workers:raw@
@check_health:raw@
@mark_as_passed:raw@
@list_still_finishing:raw@
