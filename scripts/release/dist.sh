#!/bin/bash
# Collects the files of a release in dist/, after the Makefile has built the binaries and the packages.
#
#   scripts/release/dist.sh VERSION ARCH...
set -euo pipefail
cd "$(dirname "$0")/../.."
version=$1
shift
export CGO_ENABLED=0 LC_ALL=C
rm -rf dist
mkdir dist

# sbom prints a CycloneDX document for a Go binary, without the parts that differ between builds.
sbom() {
	go tool -modfile=tools/release/go.mod cyclonedx-gomod bin -json -noserial -std -version "v$version" "$1" |
		jq 'del(.metadata.timestamp, .metadata.tools)'
}

# add_console adds the npm packages in the bundle of the web console to an SBOM.
add_console() {
	jq --rawfile licenses internal/rpc/console/dist/licenses.txt '.components += [
		$licenses | capture("\n## (?<name>\\S+) - (?<version>\\S+) \\((?<license>.+)\\)"; "g") | {
			type: "library", name, version, licenses: [{expression: .license}],
			purl: "pkg:npm/\(.name | sub("@"; "%40"))@\(.version)"
		}]'
}

for arch; do
	argon=dist/argon_${version}_linux_$arch provider=dist/terraform-provider-argon_${version}_linux_$arch
	cp "build/$arch/argon" "$argon"
	cp "bin/argon_$arch.deb" "dist/argon_${version}_$arch.deb"
	GOARCH=$arch go build -C terraform -ldflags '-s -w' -o "../$provider"
	sbom "$argon" | add_console >"$argon.cdx.json"
	sbom "$provider" >"$provider.cdx.json"
done
cp docs/reference/openapi.yaml LICENSE dist/
{ scripts/release/licenses.sh argon && echo && scripts/release/licenses.sh provider; } >dist/third-party-licenses.txt
cd dist
files=(*)
sha256sum "${files[@]}" | tee SHA256SUMS
