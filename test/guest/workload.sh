#!/bin/bash
# Installs the tiny guest's init script, DHCP hook and counter into the root of an initramfs.
#
#   workload.sh FOLDER [GOARCH]
set -euo pipefail

root=$(realpath "$1")
cd "$(dirname "$0")"
cp tiny-init "$root/init"
cp tiny-lease "$root/lease"
CGO_ENABLED=0 GOARCH=${2:-amd64} go build -trimpath -ldflags '-s -w' -o "$root/counter" ./counter
