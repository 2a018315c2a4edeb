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
	case "$(uname -s) $(uname -m)" in
	"Linux {{.Machine}}")
		mkdir -p /usr/local/bin
		# Download next to the final path: the directory allows execution and an atomic rename.
		program=$(mktemp /usr/local/bin/argon.XXXXXX)
		trap 'rm -f "$program"' EXIT
		echo "fetching argon from {{.Address}}" >&2
		{{.Fetch}} >"$program"
		chmod 755 "$program"
		;;
	"Linux x86_64" | "Linux aarch64")
		program=$(command -v argon) ||
			fail "server {{.Address}} has only the binary for {{.Machine}}, and this host is $(uname -m): install the package for this host (\`make deb\` builds both), then run this command again"
		;;
	*) fail "a server needs Linux on x86_64 or aarch64, and this is $(uname -s) on $(uname -m)" ;;
	esac
	"$program" server install --join {{.Address}} --token - "$@" <<-'TOKEN'
		{{.Token}}
	TOKEN
}
main "$@"
