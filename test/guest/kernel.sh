#!/bin/bash
# Extracts a Debian kernel package into a directory, with paths relative to /.
#
#   kernel.sh OUTPUT [PACKAGE]
set -euo pipefail

output=$1
if [[ -e $output ]]; then
	exit 0
fi
rm -rf "$output.new"
"$(dirname "$0")/packages.sh" "$output.new" "${2:-linux-image-cloud-amd64}"
mv "$output.new" "$output"
