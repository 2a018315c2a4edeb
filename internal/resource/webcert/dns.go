package webcert

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/caddyserver/certmagic"
	"github.com/libdns/cloudflare"
	"github.com/libdns/duckdns"
	"github.com/libdns/porkbun"
	"github.com/libdns/rfc2136"
)

// NewDNSProvider returns the libdns provider for DomainSpec.dns_provider and dns_credentials. Its errors do not quote the
// credentials.
func NewDNSProvider(name, credentials string) (certmagic.DNSProvider, error) {
	var provider certmagic.DNSProvider
	var required string
	switch name {
	case "cloudflare":
		provider, required = &cloudflare.Provider{}, "api_token"
	case "duckdns":
		provider, required = &duckdns.Provider{}, "api_token"
	case "porkbun":
		provider, required = &porkbun.Provider{}, "api_key api_secret_key"
	case "rfc2136":
		provider, required = &rfc2136.Provider{}, "server key_name key_alg key"
	default:
		return nil, errors.New("unknown DNS provider")
	}
	var given map[string]string
	decoder := json.NewDecoder(strings.NewReader(credentials))
	decoder.DisallowUnknownFields()
	valid := cmp.Or(decoder.Decode(provider), json.Unmarshal([]byte(credentials), &given)) == nil
	for key := range strings.FieldsSeq(required) {
		valid = valid && given[key] != ""
	}
	if !valid {
		return nil, fmt.Errorf("invalid credentials for %s (want a JSON object with the strings %s)",
			name, strings.ReplaceAll(required, " ", ", "))
	}
	return provider, nil
}
