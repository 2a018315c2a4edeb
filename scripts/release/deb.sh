#!/bin/bash
# Builds a reproducible Debian package of build/ARCH/argon, as bin/argon_ARCH.deb. The Makefile calls it.
#
#   scripts/release/deb.sh VERSION amd64|arm64
#
# COMPRESSION=none builds a package that an emulated host installs quickly.
set -euo pipefail
cd "$(dirname "$0")/../.."
export VERSION=$1 ARCH=$2 QEMU=qemu-system-x86 FIRMWARE=ovmf
[[ $ARCH != arm64 ]] || QEMU=qemu-system-arm FIRMWARE=qemu-efi-aarch64
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || echo 0)
ROOT=$(mktemp -d)
export SOURCE_DATE_EPOCH ROOT CGO_ENABLED=0
trap 'rm -rf "$ROOT" "$ROOT.yaml"' EXIT
umask 022

# add copies its input to a file in the package.
add() { install -D -m "${2:-644}" /dev/stdin "$ROOT/$1"; }

add usr/bin/argon 755 <"build/$ARCH/argon"
sed 's|/usr/local/bin/argon|/usr/bin/argon|' internal/host/install/argon.service | add usr/lib/systemd/system/argon.service
add usr/lib/sysctl.d/60-argon.conf <internal/host/install/argon.sysctl.conf
bin/argon completion bash | add usr/share/bash-completion/completions/argon
bin/argon completion zsh | add usr/share/zsh/vendor-completions/_argon
bin/argon completion fish | add usr/share/fish/vendor_completions.d/argon.fish
add usr/share/doc/argon/copyright <LICENSE
scripts/release/licenses.sh argon | gzip -9n | add usr/share/doc/argon/third-party-licenses.txt.gz
go run ./internal/cli/docgen man "$ROOT/usr/share/man/man1"
gzip -9n "$ROOT"/usr/share/man/man1/*.1
find "$ROOT" -exec touch --date "@$SOURCE_DATE_EPOCH" {} +

sed "s/compression: xz/compression: ${COMPRESSION:-xz}/" scripts/release/nfpm.yaml >"$ROOT.yaml"
go tool -modfile=tools/release/go.mod nfpm package --config "$ROOT.yaml" --target "bin/argon_$ARCH.deb"
