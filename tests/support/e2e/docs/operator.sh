# Shell functions for the commands in the runbooks and deployment pages. All
# servers share the current directory. shell_pages.ts sets the variables with the
# real programs: ORDERS and BALSA.

exec 2>&1 </dev/null
mkdir -p data logs pids units

export ADMIN_TOKEN=token-of-the-operator
echo "$ADMIN_TOKEN" >admin-token

balsa() {
  BALSA_ENDPOINT=${BALSA_ENDPOINT:-http://127.0.0.1:8001/admin} \
    BALSA_TOKEN_FILE=${BALSA_TOKEN_FILE:-admin-token} $BALSA "$@"
}

storage_id() { balsa inspect "$1" | sed -n 's/.*, storage id //p'; }

# Starts a server, which continues in the background once it is ready or has
# refused to bootstrap. All servers end when the test closes the pipe `alive`, even
# if the test crashes.
launch() {
  log=$(mktemp logs/XXXXXX)
  {
    code=0
    sh -c 'echo $$ >"$0"; exec "$@"' "pids/${log#*/}" "$@" <alive || code=$?
    echo "exit code $code"
  } >"$log" 2>&1 &
  until grep -q '^ready\|^exit code\|this host could join' "$log"; do sleep 0.1; done
  ! grep -q '^exit code' "$log"
}

# Sends a signal to the server with the log $2, and waits for its end.
end() {
  if [ ! -e "$2" ] || grep -q '^exit code' "$2"; then return; fi
  # A failed server may exit by itself at this moment.
  kill -s "$1" "$(cat "pids/${2#*/}")" || true
  until grep -q '^exit code' "$2"; do sleep 0.1; done
}

ssh() { server=${1#server-}; shift; eval "$*"; }

# Starts, stops or restarts the service `orders` of the current server.
systemctl() {
  unit=units/$server
  if [ "$1" != start ]; then end TERM "$(cat "$unit")"; fi
  if [ "$1" = stop ]; then return; fi
  # As with systemd, the command does not tell whether the service fails.
  (
    export HTTP_URL="http://127.0.0.1:800$server" RAFT_ADDRESS="127.0.0.1:900$server" \
      MEMBERS=127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003 \
      DATA_DIRECTORY="data/server-$server"
    if [ -e "server-$server.env" ]; then export $(cat "server-$server.env"); fi
    launch $ORDERS || true
    echo "$log" >"$unit"
  )
}

# Places an order through the first member, and retries until it succeeds.
order() {
  until curl --silent --fail-with-body 127.0.0.1:8001/orders --data-binary "$1"; do
    sleep 0.1
  done
}

# Sends one request to make member $1 the leader. The request may fail.
offer_leadership() {
  curl --silent --fail --max-time 5 127.0.0.1:8001/admin/leader \
    --oauth2-bearer "$ADMIN_TOKEN" --json "{\"to\":$1}"
}

choose_leader() { until offer_leadership "$1"; do sleep 0.1; done; }

# Waits until the given members have applied all acknowledged writes. A member
# answers a linearizable read only after it has caught up. The line "ready" is
# not enough: a member can print it before it has reached any other member.
catch_up() {
  for id in "$@"; do
    until curl --silent --fail "127.0.0.1:800$id/orders/1"; do sleep 0.1; done
  done
}

# Fails unless the given members have the order that `cluster` has placed.
has_data() {
  for id in "$@"; do test "$(fetch "127.0.0.1:800$id/orders/1")" = coffee; done
}

# Prints the first successful response. An election can fail any single request.
fetch() { until curl --silent --fail "$@"; do sleep 0.1; done; }

# Starts three members, places an order, makes member 1 the leader, and waits until
# all members have the order.
cluster() {
  (for server in 1 2 3; do systemctl start orders & done; wait)
  order coffee
  choose_leader 1
  catch_up 1 2 3
}

# Loses members with their disks, all at once.
lose() {
  (for id in "$@"; do end KILL "$(cat "units/$id")" & done; wait)
  for id in "$@"; do rm -r "data/server-$id"; done
}

# Starts three members. The disk of the first one is full except for $1 KiB. It
# disappears when the test closes the pipe `alive`.
full_disk() {
  mkdir disk large large/server-2 large/server-3
  unshare --user --map-root-user --mount sh -c '
    mount -t tmpfs -o size=32m tmpfs disk && touch disk/mounted && exec cat
  ' <alive >disk.log 2>&1 &
  rmdir data
  ln -s "/proc/$!/root$PWD/disk" data
  until [ -e data/mounted ]; do kill -0 $!; sleep 0.1; done
  ln -s "$PWD"/large/* data
  cluster
  old=data/server-1/before-repair-20261121T115102417
  mkdir "$old"
  dd if=/dev/zero of=data/reserve bs=1k count="$1"
  dd if=/dev/zero of="$old/1.wal" bs=64k || true
  rm data/reserve
}
