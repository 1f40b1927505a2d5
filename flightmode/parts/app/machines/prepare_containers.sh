#!/bin/sh
## Root runs this once after each boot, in a unit of its own.  It reads nothing that an image or the application controls.
# Made by `flightmode deploy`.  Prepares what an unprivileged podman can't make for itself.
set -e
mkdir -p @at.containers_dir@
cd @at.containers_dir@
install -d -m 700 hidden hidden/proc
## The kernel lets a container mount /proc only if a fully visible procfs exists, and the sandbox masks parts of /proc.
mountpoint -q hidden/proc || mount -t proc -o nosuid,nodev,noexec proc hidden/proc

# The space of all writable layers is reserved: a twentieth of the disk, and at most 4 GB.
size_mb=$(($(df -B1M --output=size . | tail -n 1) / 20))
[ $size_mb -le 4096 ] || size_mb=4096
if [ ! -s hidden/layers.img ] && [ "$(df -B1M --output=avail . | tail -n 1)" -lt $((3 * size_mb)) ]; then
    echo "the disk of @at.root:raw@ needs $((3 * size_mb)) MB free, of which containers reserve $size_mb MB"
    exit 1
fi
mount_layers() {
    mkdir -p "$1"
    if ! mountpoint -q "$1"; then
        [ -s "hidden/$1.img" ] || fallocate -l "$2MiB" "hidden/$1.img"
        mkfs.ext4 -q -F -m 0 -O ^has_journal -E nodiscard,root_owner=@first_id:d@:@first_id:d@ "hidden/$1.img"
        mount -o loop,nosuid,nodev,noinit_itable "hidden/$1.img" "$1"
    fi
    rm -rf "$1/lost+found"
    chmod 700 "$1"
}
mount_layers layers $((size_mb - size_mb / 5))
# New containers start here when the running ones have filled the first file system.
mount_layers layers-spare $((size_mb / 5))

# The application's user owns this user namespace, so it may enter it.  It is root there, and 65535 more IDs are mapped.
if ! mountpoint -q userns; then
    touch userns
    @make_user_namespace@ @at.user@ @first_id:d@ hidden/proc userns
fi
