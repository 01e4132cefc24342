#!/bin/sh
# Write a cluster.toml, its secrets and a certificate for these nodes to deployment/etc: prepare.sh HOST:PORT...
# Another run replaces only the certificate. See docs/guides/deployment.md.
set -eu
: "${3:?Usage: prepare.sh HOST:PORT... with at least three nodes}"

names="" nodes=""
for node; do
    case $node in
    *[!A-Za-z0-9.:-]* | *:*[!0-9]*) kind="" ;;
    *[A-Za-z]*:?*) kind=DNS ;;
    ?*:?*) kind=IP ;;
    *) kind="" ;;
    esac
    names="$names,${kind:?expected HOST:PORT, not $node}:${node%:*}"
    nodes="$nodes, \"$node\""
done

umask 077
mkdir -p deployment/etc
cd deployment/etc

[ -e cluster.toml ] || cat >cluster.toml <<END
name = "cluster-$(openssl rand -hex 4)"
shards = $(($# / 2))
replicas = 1
nodes = [${nodes#, }]
durability = "sync"

[users.default]
password = { file = "default.password" }
rules = "~* &* +@all"

[users.app]
password = { file = "app.password" }
rules = "~* &* +@all -@admin -@dangerous +info"
END

for secret in default.password app.password cluster.secret; do
    [ -s $secret ] || openssl rand -hex 32 >$secret
done

issue() {
    openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 \
        -addext subjectKeyIdentifier=hash "$@"
}
[ -e ca.crt ] || issue -subj "/CN=pyredis-cluster CA" -keyout ../ca.key -out ca.crt \
    -addext basicConstraints=critical,CA:true -addext keyUsage=critical,keyCertSign
issue -subj /CN=pyredis-cluster -CA ca.crt -CAkey ../ca.key -keyout ../tls.key -out ../tls.crt \
    -addext authorityKeyIdentifier=keyid -addext "subjectAltName=${names#,}"
mv ../tls.key ../tls.crt .

# A container's user must be able to read what it mounts. The parent directory keeps out the users of this host.
chmod 700 ..
chmod -R a+rX .
