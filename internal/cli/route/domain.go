package route

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type domain = *argonv1.Domain

// NewDomainCommand returns the "argon domain" command.
func NewDomainCommand(sess *session.Session) *cobra.Command {
	domains := crud.Commands[domain]{Session: sess, Columns: domainColumns}
	create := &cobra.Command{
		Short: "Grant a domain to projects, or select its certificates",
		Long: `Creates a domain, which contains a DNS name and all names below it. If several
domains contain a route's host, only the longest one applies. Cluster admins
need no domain to create a route.`,
		Example: `  argon domain create shop.example.com --grant shop
  argon domain create example.com --dns cloudflare --dns-credentials token.json
  argon domain create example.org --cert fullchain.pem --key privkey.pem`,
	}
	set := &cobra.Command{
		Short: "Change a domain's grants or its certificates",
		Long: `Changes the given settings. An empty value clears a setting. Routes keep their
certificates until they have new ones.`,
		Example: "  argon domain set example.org --cert fullchain.pem --key privkey.pem",
	}
	return command.Group("domain", "Manage the domains and certificates of routes", "  argon domain create shop.example.com --grant shop",
		domains.Create(create, addDomainFlags(create)),
		domains.List(&cobra.Command{Short: "List domains", Example: "  argon domain ls"}),
		domains.Show(&cobra.Command{Short: "Show a domain", Example: "  argon domain show example.com"}),
		domains.Set(set, addDomainFlags(set), domainFields, nil),
		domains.Remove(&cobra.Command{Short: "Remove domains whose grants no route needs", Example: "  argon domain rm example.com"}),
	)
}

// domainFields maps each flag to its field in a DomainSpec.
var domainFields = map[string]string{
	"grant": "projects", "cluster-ca": "cluster_ca", "cert": "certificate_pem", "key": "key_pem",
	"dns": "dns_provider", "dns-credentials": "dns_credentials", "dns-resolver": "dns_resolvers",
}

func addDomainFlags(cmd *cobra.Command) *argonv1.DomainSpec {
	spec, flags := &argonv1.DomainSpec{}, cmd.Flags()
	flags.StringSliceVar(&spec.Projects, "grant", nil, "let the editors of `PROJECT` create routes (repeatable)")
	flags.BoolVar(&spec.ClusterCa, "cluster-ca", false, "use the cluster CA even if ACME is enabled")
	certificate := flags.String("cert", "", "use the certificate chain in the PEM file `FILE`")
	key := flags.String("key", "", "read the certificate's key from the PEM file `FILE`")
	flags.StringVar(&spec.DnsProvider, "dns", "", "answer ACME challenges through `PROVIDER`: cloudflare, duckdns, porkbun or rfc2136")
	credentials := flags.String("dns-credentials", "", "read the DNS provider's settings from the JSON file `FILE`")
	flags.StringSliceVar(&spec.DnsResolvers, "dns-resolver", nil, "confirm DNS records at the resolver `IP[:PORT]` (repeatable)")
	for _, flag := range []string{"cert", "key", "dns-credentials"} {
		completion.Files(cmd, flag)
	}
	cmd.PreRunE = func(*cobra.Command, []string) (err error) {
		read := func(flag, path string) *string {
			content, failure := cliflag.ReadSmallFile("--"+flag, path)
			if err = errors.Join(err, failure); !flags.Changed(flag) {
				return nil
			}
			return new(string(content))
		}
		if chain := read("cert", *certificate); chain != nil {
			spec.CertificatePem = *chain
		}
		spec.KeyPem, spec.DnsCredentials = read("key", *key), read("dns-credentials", *credentials)
		return err
	}
	return spec
}

var domainColumns = []output.Column[domain]{
	output.Text("name", func(d domain) string { return d.GetMeta().GetName() }),
	output.Text("projects", func(d domain) string { return strings.Join(d.GetSpec().GetProjects(), ",") }),
	output.Text("certificates", func(d domain) string {
		switch s := d.GetSpec(); {
		case s.GetClusterCa():
			return "cluster CA"
		case s.GetCertificatePem() != "":
			return "uploaded"
		case s.GetDnsProvider() != "":
			return "ACME (" + s.GetDnsProvider() + ")"
		}
		return ""
	}),
	output.Text("routes", func(d domain) string { return strings.Join(d.GetStatus().GetRoutes(), ",") }),
}
