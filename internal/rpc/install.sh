#!/bin/sh
# Installs Argon on this host and joins cluster {{.Cluster}}. Arguments are
# passed to `argon server install`: --name, --zone, --witness.
set -eu

# The body is a function so that a truncated download executes nothing.
main() {
	fail() {
		echo "argon: $1" >&2
		exit 1
	}
	[ "$(id -u)" -eq 0 ] || fail "run it as root: sudo sh in the place of sh"
	[ "$(uname -s) $(uname -m)" = "Linux {{.Machine}}" ] || fail "the program is for Linux on {{.Machine}}, and this is $(uname -s) on $(uname -m)"
	mkdir -p /usr/local/bin
	# Download next to the final path: the directory allows execution and an atomic rename.
	program=$(mktemp /usr/local/bin/argon.XXXXXX)
	trap 'rm -f "$program"' EXIT
	echo "fetching argon from {{.Address}}" >&2
	{{.Fetch}} >"$program"
	chmod 755 "$program"
	"$program" server install --join {{.Address}} --token - "$@" <<-'TOKEN'
		{{.Token}}
	TOKEN
}
main "$@"
