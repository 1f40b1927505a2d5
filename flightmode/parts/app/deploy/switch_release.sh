## Makes a release the current one, restarts the units, and checks them.
rm -f @at.passed_marker@
[ ! -L @at.current_link@ ] || ln -sfn "$(readlink @at.current_link@)" @at.previous_link@
ln -sfn @at.releases_dir@/@release@ @at.current_link@.new
starts_alone=false
## A job may start at any moment, so the drop-ins for images must exist whenever the link points to an image.
if [ -f @at.images_dir@/@release@ ]; then
@prepare_for_image:raw@
starts_alone=@is_first_start:raw@
fi
## The start script may migrate.  Workers and jobs would run it too, so they wait until the web server answers.
## If it fails, they keep waiting until the switch back to the previous release.
! $starts_alone || : > @at.first_start_marker@
@replace_current_link:raw@
[ -f @at.images_dir@/@release@ ] || @prepare_for_source:raw@
@publish_static_files:raw@
since=$(date +%s)
@stop_held_web_server:raw@
if $starts_alone; then
@restart_web_server:raw@
@check_web_server:raw@
@end_hold:raw@
fi
## Release the workers, even if the nodes still want another release: the health check must see them run.
rm -f @at.boot_hold_file@ @at.first_start_marker@
@restart_workers:raw@
if ! $starts_alone; then
@restart_web_server:raw@
fi
@resume_workers:raw@
@check_health:raw@
@mark_as_passed:raw@
@list_still_finishing:raw@
