#!/bin/bash
# Extracts Debian packages into a directory without installing them.
#
#   packages.sh FOLDER PACKAGE...
#
# A kernel metapackage such as linux-image-cloud-amd64 is resolved to the
# versioned package that it depends on.
#
# If DEBIAN is set to SUITE/ARCHITECTURE, such as trixie/riscv64, the packages come from
# that part of the host's Debian mirror. The host's package lists are not changed.
set -euo pipefail

folder=$1
shift

download=$(mktemp -d)
trap 'rm -rf "$download"' EXIT

if [[ -n ${DEBIAN-} ]]; then
	# shellcheck disable=SC2016
	mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
	mkdir -p "$download/lists/partial"
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror ${DEBIAN%/*} main" >"$download/sources.list"
	export APT_CONFIG=$download/apt.conf
	cat >"$APT_CONFIG" <<-EOF
		APT { Architecture "${DEBIAN#*/}"; Architectures "${DEBIAN#*/}"; Sandbox::User "$(id -un)"; };
		Acquire::Languages "none";
		Dir { Cache "$download"; State::Lists "$download/lists"; State::Status "/dev/null"; };
		Dir::Etc { SourceList "$download/sources.list"; SourceParts "-"; };
	EOF
	apt-get update >/dev/null
fi

known() { apt-cache show "$1" >/dev/null 2>&1; }

real() {
	local next
	case $1 in
	linux-image-*)
		next=$(apt-cache depends --important "$1" | sed -n 's/^ *Depends: \(linux-image-[0-9].*\)/\1/p' | head -n 1)
		echo "${next:-$1}"
		;;
	*) echo "$1" ;;
	esac
}

for package in "$@"; do
	if ! known "$package" && [[ $(id -u) -eq 0 ]]; then
		apt-get update >/dev/null
	fi
	if ! known "$package"; then
		echo "packages.sh: apt-get knows no package $package: run apt-get update" >&2
		exit 1
	fi
	(cd "$download" && apt-get -o APT::Sandbox::User="$(id -un)" download "$(real "$package")" >/dev/null)
done
mkdir -p "$folder"
for deb in "$download"/*.deb; do
	dpkg-deb -x "$deb" "$folder"
done
