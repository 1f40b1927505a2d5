#!/bin/sh
# The recipe for anycast with BIRD 2: turns the static protocol `flightmode` on or off.
# It is a shell script because every entry runs it each few seconds.
set -eu
PATH=$PATH:/usr/sbin

case $1 in
    announce) command=enable wanted=up ;;
    withdraw) command=disable wanted=down ;;
    *) echo "this recipe can't $1 an address" >&2; exit 64 ;;
esac

ask() { birdcl -s "${BIRD_SOCKET:-/run/bird/bird.ctl}" "$@" 2>&1 </dev/null || true; }
fail() { echo "$1" >&2; exit 1; }

# birdcl exits with 0 also when BIRD refuses a command, so only the state counts.
said=$(ask "$command" flightmode | tail -n 1)
for _ in 1 2 3 4 5; do
    state=$(ask show protocols flightmode | awk '$1 == "flightmode" { print $4 }')
    case $state:$said in
        "$wanted":*) break ;;
        :*syntax*) fail "bird.conf has no static protocol named flightmode" ;;
        :*) fail "BIRD does not answer: $said" ;;
    esac
    sleep 0.2
done
[ "$state" = "$wanted" ] || fail "BIRD's protocol flightmode is $state, not $wanted"
[ "$1" = announce ] || exit 0

# A route that no neighbour gets is not announced.
for peer in $(ask show protocols | awk '$2 == "BGP" && /Established/ { print $1 }'); do
    if ask show route for "$2" protocol flightmode export "$peer" | grep -q '\[flightmode'; then
        exit 0
    fi
done
fail "BIRD exports no route for $2 to an established BGP neighbour"
