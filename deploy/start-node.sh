#!/bin/sh
# Run a cluster node with the secrets in /etc/pyredis: start-node.sh PORT [--DIRECTIVE VALUE]...
set -eu
# The kernel drops a signal for process 1 unless it is handled or blocked. The node unblocks it once it has a handler.
trap 'exit 0' TERM
launcher=
[ $$ != 1 ] || launcher='env --block-signal=TERM'
port=${1:?Usage: start-node.sh PORT [--DIRECTIVE VALUE]...}
shift

# The password goes through standard input, because every user can read a command line. Each byte is escaped,
# and a byte order mark is dropped, as `apply` drops it.
password=$(tr -d '\r\n' </etc/pyredis/default.password | od -An -v -tx1 | tr -d '\n' | sed 's/^ ef bb bf//; s/ /\\x/g')
: "${password:?/etc/pyredis/default.password is empty or missing}"
# install.sh may point this link to another release at any time.
release=$(readlink -f /opt/pyredis)
exec $launcher "$release/bin/pyredis-node" "$release/cluster-node.conf" --tls-port "$port" "$@" - <<END
requirepass "$password"
END
