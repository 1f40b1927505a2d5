## Restarts the agent, with a stand-in meanwhile.
@define_functions:raw@
if ! is LoadState loaded; then
    systemctl restart "$agent"
    exit
fi
systemctl start --no-block "$stand_in"
tries=0
while ! is ActiveState active; do
    if is ActiveState failed; then
        echo "the agent was not restarted, as nothing can stand in: journalctl -u $stand_in" >&2
        exit 1
    fi
    tries=$((tries + 1))
    [ $tries -lt @most_tries@ ] || { told; exit @not_yet@; }
    sleep 0.2
done
systemctl restart "$agent"
timeout @comes_within_s@ sh -c @wait_for_agent@ || { echo @late_message@ >&2; exit 1; }
