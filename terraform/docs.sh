#!/bin/bash
# Generates the provider's reference from its schema and its examples.
#
#   docs.sh TOFU PLUGIN_DIR
set -euo pipefail
tofu=$1 plugins=$2
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

address=registry.terraform.io/argon-cluster/argon
cp examples/provider/provider.tf "$work"
printf 'provider_installation {\ndev_overrides { "%s" = "%s" }\n}\n' "$address" "$plugins" >"$work/tofurc"
# tfplugindocs looks for the provider under its short name.
TF_CLI_CONFIG_FILE=$work/tofurc "$tofu" -chdir="$work" providers schema -json | sed "s|$address|argon|" >"$work/schema.json"
$(cd ../tools/tfdocs && go tool -n tfplugindocs) generate --provider-name argon --providers-schema "$work/schema.json" >/dev/null
