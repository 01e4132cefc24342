#!/bin/sh
# Install this checkout into a directory of its own in LINK-releases, and point LINK to it: install-release.sh LINK
# A release is never changed, because a running node imports parts of it on first use.
set -eu
link=$(realpath --no-symlinks "${1:?Usage: install-release.sh LINK}")
if [ -e "$link" ] && [ ! -L "$link" ]; then
    echo "$link is not a link. Stop the programs that run from it, remove it, and try again." >&2
    exit 1
fi
umask 022
mkdir -p "$link-releases"
exec 9<"$link-releases"
flock --wait 1800 9

# In the checkout, pip would also install what an earlier version has left in build/.
sources=$(mktemp -d)
trap 'rm -rf "$sources"' EXIT
cd "$(dirname "$0")/../.."
cp -r pyproject.toml README.md LICENSE MANIFEST.in cluster node gossip client \
    deploy/start-node.sh deploy/conf/cluster-node.conf "$sources"
cd "$sources"
find . \( -name '*.pyc' -o -name '*.so' \) -delete

# Another Python needs a new build, and so does a host that has gained the means to compile the C extension.
tools=$(python3 -c 'import os, shutil, sys, sysconfig
print(sys.version_info[:2], shutil.which("gcc"), os.path.exists(sysconfig.get_path("include") + "/Python.h"))')
digest=$({ echo "$tools"; find . -type f -exec sha256sum {} +; } | LC_ALL=C sort | sha256sum | cut -c-12)
release=$link-releases/$(sed -n 's/^VERSION = "\(.*\)"/\1/p' node/version.py)-$digest

if [ ! -e "$release/complete" ]; then
    python3 -m venv --clear "$release"
    "$release/bin/pip" install --quiet '.[search,timeseries]'
    install start-node.sh "$release"
    install -m 644 cluster-node.conf "$release"
    sync --file-system "$release"
    touch "$release/complete"
fi
ln -sfn "$release" "$link.new"
mv -T "$link.new" "$link"
