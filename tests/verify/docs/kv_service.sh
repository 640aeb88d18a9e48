# Adds to operator.sh: the key-value example, whose program is in KV, takes the place
# of orders.ts. It mounts the admin app at the root.

export BALSA_ENDPOINT=http://127.0.0.1:8001

cat >kv.sh <<'END'
exec $KV serve --http "${HTTP_URL#*//}" --raft "$RAFT_ADDRESS" --members "$MEMBERS" \
  --data "$DATA_DIRECTORY" --storage "$STORAGE" --deployment "${DEPLOYMENT:-orders}" \
  ${JOIN:+--join} --admin-token-file admin-token --exit-with-stdin
END
ORDERS="sh kv.sh"

offer_leadership() {
  curl --silent --fail --max-time 5 127.0.0.1:8001/leader \
    --oauth2-bearer "$ADMIN_TOKEN" --json "{\"to\":$1}"
}

# Writes a different value to the catalog's group and to two named groups.
order() {
  fetch -X PUT 127.0.0.1:8001/kv/order --data "$1"
  for name in 2 3; do
    fetch 127.0.0.1:8001/clusters --oauth2-bearer "$ADMIN_TOKEN" \
      --json "{\"clusterId\":$name}"
    fetch -X PUT "127.0.0.1:8001/cluster/$name?key=order&value=$1-$name"
  done
}

has_data() {
  for id in "$@"; do
    test "$(fetch "127.0.0.1:800$id/kv/order")" = coffee
    for name in 2 3; do
      value=$(fetch "127.0.0.1:800$id/cluster/$name?key=order")
      test "$value" = "completed:coffee-$name"
    done
  done
}

catch_up() { has_data "$@"; }
