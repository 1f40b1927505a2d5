## Runs the script on its input in a unit, which outlives the connection, and waits for the end.
set -e
mkdir -p @room@ /run/systemd/system
cat > @room@/script.new
mv -f @room@/script.new @room@/script
printf %s @unit_text@ > /run/systemd/system/@adoption@
systemctl daemon-reload
failed=
systemctl start @adoption@ 2>/dev/null || failed=yes
while [ "$(systemctl show --property=ActiveState --value @adoption@)" = deactivating ]; do
    sleep 0.2
done
[ -z "$failed" ] || { cat @room@/said >&2; exit 1; }
