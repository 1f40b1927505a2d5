## Installs further packages, and fails if that changes a locked one.
@freeze:raw@ > "$scratch/before"
printf '%s\n' @locked@ > "$scratch/pins"
sed -n '/^[A-Za-z0-9._-]*==/p' "$scratch/before" >> "$scratch/pins"
@pip:raw@ --constraints "$scratch/pins" -- @additions@
@freeze:raw@ > "$scratch/after"
if changed=$(grep -vxFf "$scratch/after" "$scratch/before"); then
    echo @changes_lock:raw@ "$changed"
    exit 1
fi
