## Runs a script in the application's sandbox, and prints its last lines if it fails.
printf '%s\n' @script@ > @file@
install -m 600 /dev/null @log@
if ! said=$(@systemd_run@ 2>&1); then
    free=@free_mb@
    @clean_up@
    if [ -s @log@ ]; then @print_log_excerpt@; else echo "$said"; fi
    [ $free -ge 50 ] || echo "the disk of @at.root@ is full"
    exit 1
fi
