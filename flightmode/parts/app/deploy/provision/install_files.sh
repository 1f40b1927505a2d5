## Installs the units and the environment in a directory, and removes the other workers.
set -e
cd @directory@
for unit in $(@list_installed:raw@); do
    [ -e "$unit" ] || { @remove_unit:raw@; }
done
for file in *; do
    case $file in *.service) to=@units_dir@/$file ;; *) to=@environment@ ;; esac
    cp -p "$file" "$to.flightmode-draft"
    @move_draft_into_place:raw@
done
systemctl enable --quiet *.service --no-reload
systemctl daemon-reload
