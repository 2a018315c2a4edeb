#!/bin/bash
# Builds a root file system archive of Debian 13 with systemd, sshd, PostgreSQL and ifupdown. Like a template of
# Proxmox VE, it has no network configuration. User postgres can connect over the network without a password.
#
#   system-container.sh OUTPUT
set -euo pipefail

output=$1
if [[ $output -nt $0 ]]; then
	exit 0
fi
"$(dirname "$0")/../../scripts/need.sh" mmdebstrap=mmdebstrap

options=(--dpkgopt=force-unsafe-io)
for path in /usr/share/{doc,locale,man,i18n} '/usr/lib/postgresql/*/lib/bitcode' '/usr/lib/*/lib'{LLVM,z3}; do
	options+=(--dpkgopt="path-exclude=$path*")
done

# shellcheck disable=SC2016
mmdebstrap --quiet --variant=minbase --format=tar \
	--include=systemd-sysv,dbus,openssh-server,postgresql,ifupdown,dhcpcd-base,iproute2,iputils-ping,sudo,acl,attr,libcap2-bin,procps,login \
	--customize-hook='cd "$1"/etc/postgresql/*/main && printf "%s\n" "listen_addresses = '\''*'\''" "jit = off" >>postgresql.conf &&
		echo "host all postgres all trust" >>pg_hba.conf && rm "$1/etc/dpkg/dpkg.cfg.d/99mmdebstrap"' \
	"${options[@]}" trixie "$output.part" >/dev/null
mv "$output.part" "$output"
