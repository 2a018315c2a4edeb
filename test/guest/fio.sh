#!/bin/bash
# Builds a Debian disk image with fio. The guest only executes command lines read from its serial port, and prints
# "ready" before reading each line.
#
#   fio.sh OUTPUT
set -euo pipefail

output=$1
# Skip the build if the output is up to date with this script.
if [[ -e $output && ! $0 -nt $output ]]; then
	exit 0
fi
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=/dev/null
suite=$(. /etc/os-release && [[ $ID == debian ]] && echo "$VERSION_CODENAME" || echo stable)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cat >"$work/obey" <<'END'
#!/bin/sh
stty -echo
while printf '\nready\n' && read -r line; do
	sh -c "$line" </dev/null
done
END
chmod 755 "$work/obey"

mmdebstrap --quiet --variant=minbase --include=linux-image-cloud-amd64,fio --dpkgopt=force-unsafe-io \
	--customize-hook="copy-in $work/obey /" "$suite" "$work/root.tar" >/dev/null
mkdir "$work/root"
tar -C "$work/root" -xf "$work/root.tar" --exclude='./dev/*'
"$here/disk.sh" "$output" "$work/root" 1000 vmlinuz initrd.img \
	'root=/dev/vda1 console=ttyS0 quiet mitigations=off no_timer_check init=/obey'
