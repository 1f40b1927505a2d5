## Reads a tar of wheels from its input, and runs install_wheels.sh under the lock.
mkdir -p @releases@
find @releases@ -maxdepth 1 -name '.coming.*' -mmin +@stale_minutes@ -exec rm -rf {} +
wheels=$(mktemp -d @releases@/.coming.XXXXXX) || exit 1
trap 'rm -rf "$wheels"' EXIT
if ! timeout @comes_within_s@ tar -x -C "$wheels"; then
    echo "the wheels did not arrive complete within @comes_within_s:d@ s" >&2
    exit 1
fi
@install_under_lock:raw@ "$wheels"
status=$?
[ $status -ne @held@ ] || echo @held_message@ >&2
exit $status
