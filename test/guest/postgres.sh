#!/bin/bash
# Builds an app image as a tarball: PostgreSQL on a minimal Debian.
#
#   postgres.sh OUTPUT
set -euo pipefail

output=$1
# Skip the build if the output is up to date with this script.
if [[ -e $output && ! $0 -nt $output ]]; then
	exit 0
fi
here=$(cd "$(dirname "$0")" && pwd)
"$here/../../scripts/need.sh" mmdebstrap=mmdebstrap fakeroot=fakeroot

# shellcheck source=/dev/null
suite=$(. /etc/os-release && [[ $ID == debian ]] && echo "$VERSION_CODENAME" || echo stable)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cat >"$work/serve" <<'EOF'
#!/bin/sh
# Makes a database at the first start, for who comes over the network, and serves it.
set -eu
bin=$(echo /usr/lib/postgresql/*/bin)
data=/data/db
if [ ! -e $data/made ]; then
	rm -rf $data
	"$bin/initdb" --auth=trust --no-locale --encoding=UTF8 -D $data >/dev/null
	echo 'host all all all trust' >>$data/pg_hba.conf
	sync $data/pg_hba.conf
	touch $data/made
	sync $data/made $data
fi
exec "$bin/postgres" -D $data -c listen_addresses='*' -c unix_socket_directories=/tmp -c jit=off
EOF
chmod 755 "$work/serve"

# Exclude unneeded files such as the JIT compiler, because the image is replicated to several
# servers. Skip fsync, because the build need not be crash-safe.
options=(--dpkgopt=force-unsafe-io)
for path in /usr/share/{doc,locale,man,i18n} '/usr/lib/postgresql/*/lib/bitcode' '/usr/lib/*/lib'{LLVM,z3} /usr/lib/llvm; do
	options+=(--dpkgopt="path-exclude=$path*")
done

mmdebstrap --quiet --variant=minbase --include=postgresql --customize-hook="copy-in $work/serve /" \
	--customize-hook='rm -r "$1"/var/lib/postgresql/*' \
	"${options[@]}" "$suite" "$output.part.tar"
mv "$output.part.tar" "$output"
