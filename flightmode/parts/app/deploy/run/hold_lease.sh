## For bash.  Stores the command of `flightmode run`, and follows instructions until they stop coming.
set -e
if ! @is_kept:raw@; then
    echo "a deploy has just changed the release"
    exit 1
fi
cd @run.directory@
install -m 400 -o @run.instance.user@ /dev/null command
install -m 600 -o @run.instance.user@ /dev/null status
read -r -t @lease_s@ encoded
printf %s "$encoded" | base64 -d > command
echo @ready@
while read -r -t @lease_s@ order; do
    case $order in
        @interrupt@)
            ## Each of podman's processes would pass the signal on once more, so only `run_image.py` gets it.
            if [ -d @run.release_dir@/rootfs ] || [ ! -f @run.instance.images_dir@/@run.release@ ]; then
                systemctl kill --signal=INT @run.unit@
            else
                main=$(systemctl show --value --property=MainPID @run.unit@)
                kill -INT "$(tr -d ' ' < "/proc/$main/task/$main/children")" 2>/dev/null || :
            fi ;;
        @report@)
            systemctl stop @run.unit@ 2>/dev/null || :
            echo "@outcome:raw@$(head -c 20 status)"
            exit ;;
    esac
done
