## Runs a script in the application's sandbox, and prints its last lines if it fails.
printf '%s\n' @script@ > @file@
install -m 600 /dev/null @log@
if ! said=$(@systemd_run:raw@ 2>&1); then
    free=@free_mb:raw@
    @clean_up:raw@
    if [ -s @log@ ]; then @print_log_excerpt:raw@; else echo "$said"; fi
    [ $free -ge 50 ] || echo "the disk of @at.root:raw@ is full"
    exit 1
fi
