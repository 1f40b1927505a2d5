## Deletes the journal, the log, the record and the disk's reserve, and prints the paths that remain.
set -e
rm -f @state@/journal.jsonl @state@/journal.jsonl.[0-9]*
rm -f @state@/decisions.jsonl @state@/decisions.jsonl.[0-9]*
rm -f @state@/postgres.log @state@/postgres.log.[0-9]* @reserve:raw@
[ ! -d @state@/record ] || find @state@/record -maxdepth 1 \( -name 'record.sqlite*' -o -name 'statement-costs.sqlite*' \) -delete
[ ! -d @state@/record ] || [ -L @state@/record ] || rmdir --ignore-fail-on-non-empty @state@/record
[ ! -d @state@/wal ] || [ -L @state@/wal ] || rmdir --ignore-fail-on-non-empty @state@/wal
[ ! -d @state@ ] || rmdir --ignore-fail-on-non-empty @state@
for path in @state@/* @state@-etcd.* @data_dirs:raw@; do
    [ ! -e "$path" ] || echo "$path"
done | sort -u
