## Reads the sources from its input and starts the build's unit, unless that runs.
set -e
if @is_running:raw@; then exec cat >/dev/null; fi
umask 022
install -d -m 700 @builds@
@open_cache:raw@
mkdir -p /etc/tmpfiles.d
@write_removal_at_boot:raw@
mkdir -p @home@/target @home@/cargo
cd @home@
tar -x --warning=no-timestamp
rm -rf log @outputs@
## The user of an earlier attempt may have had another number.
chmod -R a+rwX target cargo
@lend_swap:raw@
@systemd_run:raw@ --unit=@unit@ /bin/sh build.sh
