# Adds to tests/support/e2e/docs/operator.sh. Not every host has Docker, Kubernetes and
# systemd, so these functions replace them: they start the members with the flags
# in the files, and skip the commands that build, push or install something.
# pages_test.ts sets SERVER to the real program.

deno() { :; }

# A function's name cannot contain a hyphen.
alias balsa-etcd='launch env BALSA_EXIT_WITH_STDIN=true $SERVER'

# The defaults of etcdctl would test the speed of the host.
etcdctl() { command etcdctl --dial-timeout=60s --command-timeout=60s "$@"; }

# Replaces the addresses and paths in the files of contrib/etcd/deploy by those of
# member $1 on this host. The members differ in their ports here, so a list
# replaces their DNS name.
localize() {
  sed -e '/--expect=/d' -e 's/=kv-members:9001/=kv-1:9001,kv-2:9001,kv-3:9001/' \
    -e 's/\(member-names\|MEMBER_NAMES\)=.*/\1=127.0.0.1/' \
    -e "s/\$(POD)\|%H/kv-$1/g" -e "s/0\.0\.0\.0\|localhost/kv-$1/g" \
    -e 's/kv-\([1-3]\)[a-z.-]*:8000/127.0.0.1:800\1/g' \
    -e 's/kv-\([1-3]\)[a-z.-]*:2379/127.0.0.1:810\1/g' \
    -e 's/kv-\([1-3]\)[a-z.-]*:9001/127.0.0.1:900\1/g' \
    -e "s:/data/member\|/var/lib/kv/member:data/server-$1:g" \
    -e 's:/secrets/\|/etc/kv/:secrets/member/:g'
}

# Starts three members with the flags in the file $1.
deploy() {
  for id in 1 2 3; do
    (
      file=$(localize "$id" <"$1")
      # compose.yaml has the variables of all members, each with its own port.
      export BALSA_DRAIN $(echo "$file" | sed 's/: "/=/g' |
        grep -o "BALSA_[A-Z_]*=127.0.0.1:[0-9]*$id\b")
      balsa-etcd serve $(echo "$file" | sed -n 's/^ *-* *\(--[^ ]*=[^ ]*\).*/\1/p')
    ) &
  done
  wait
  ! grep '^exit code' logs/*
}

docker() {
  case "$1 $2" in
    "compose up") deploy compose.yaml ;;
    "compose down")
      for log in logs/*; do end KILL "$log"; done
      rm -r data/* ;;
    "compose run")
      case "$*" in *" --entrypoint balsa "*) ;; *) return 1 ;; esac
      until [ "${1#kv-}" != "$1" ]; do shift; done
      id=${1#kv-}; shift
      $BALSA $(echo "$*" | sed s:/kv.backup:secrets/kv.backup: | localize "$id") ;;
  esac
}

kubectl() {
  case $1 in
    apply) deploy kubernetes.yaml ;;
    # Pods are numbered from 0, and the members here from 1.
    exec)
      pod=$2 id=$((${2#kv-} + 1)); shift 3
      eval "$(echo "$*" | sed "s/$pod/kv-$id/" | localize "$id")" ;;
  esac
}

# Installs nothing. Starts all three servers of the service at once.
sudo() {
  case $1 in
    tee) localize 1 >member.env ;;
    systemctl) export $(cat member.env); deploy kv.service ;;
  esac
}
