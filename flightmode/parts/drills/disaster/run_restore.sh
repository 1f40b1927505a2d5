## Restores in a unit, with the files on its input.  Prints the start time, the ancestry and the log.
set -e
printf %s @unit_text@ > @unit_file@
systemctl daemon-reload
trap 'rm -rf @room:raw@ @log:raw@' EXIT
install -d -m 0755 @room@
install -d -m 0700 @room@/secrets
install -m 0600 /dev/null @log@
tar -xmf - -C @room@
date +%s.%N
systemctl start --quiet @unit@ 2>/dev/null || {
    if [ -s @log@ ]; then cat @log@; else journalctl --no-pager -n 4 -u @unit@; fi >&2
    [ "$(systemctl show --value -p ExecMainStatus @unit@)" != @ex_usage@ ] || exit @ex_usage@
    exit 1
}
@print_ancestry:raw@
echo
cat @log@
