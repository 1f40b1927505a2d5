## Installs further packages, and fails if that changes a locked one.
@freeze@ > "$scratch/before"
printf '%s\n' @locked@ > "$scratch/pins"
sed -n '/^[A-Za-z0-9._-]*==/p' "$scratch/before" >> "$scratch/pins"
@pip@ --constraints "$scratch/pins" -- @additions@
@freeze@ > "$scratch/after"
if changed=$(grep -vxFf "$scratch/after" "$scratch/before"); then
    echo @changes_lock@ "$changed"
    exit 1
fi
