## Reads the sources from its input and starts the build's unit, unless that runs.
set -e
if @is_running@; then exec cat >/dev/null; fi
umask 022
install -d -m 700 @builds@
@open_cache@
mkdir -p /etc/tmpfiles.d
@write_removal_at_boot@
mkdir -p @home@/target @home@/cargo
cd @home@
tar -x --warning=no-timestamp
rm -rf log @outputs@
## The user of an earlier attempt may have had another number.
chmod -R a+rwX target cargo
@lend_swap@
@systemd_run@ --unit=@unit@ /bin/sh build.sh
