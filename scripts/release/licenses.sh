#!/bin/bash
# Prints the licences of the third-party code in a program. It fails if a Go module has none.
#
#   scripts/release/licenses.sh argon|provider
set -euo pipefail
shopt -s nullglob nocaseglob
cd "$(dirname "$0")/../.."
export LC_ALL=C

# modules prints the name, version and directory of each module that is linked into the given packages.
modules() {
	for arch in amd64 arm64; do
		GOARCH=$arch go list -deps -f '{{with .Module}}{{.Path}} {{.Version}} {{.Dir}}{{end}}' "$@"
	done | grep -v '^github.com/argon-cluster/' | sort -u
}

print_licenses() {
	while read -r name version dir; do
		files=("$dir"/{licen[cs]e,copying,notice}*)
		if ((${#files[@]} == 0)); then
			echo "licenses.sh: $name has no licence file" >&2
			exit 1
		fi
		printf '\n## %s - %s\n\n' "$name" "$version"
		find "${files[@]}" -type f -print0 | sort -z | xargs -0 cat
	done
}

printf '# Third-party code in %s\n' "${1/provider/the Terraform provider}"
echo "Go $(go env GOVERSION) $(go env GOROOT)" | print_licenses
if [[ $1 == provider ]]; then
	(cd terraform && modules .) | print_licenses
else
	modules ./cmd/... | print_licenses
	sed -n '/^## /,$p' internal/rpc/console/dist/licenses.txt
	printf '\n## Inter\n\n'
	cat internal/rpc/console/dist/font-license.txt
fi
