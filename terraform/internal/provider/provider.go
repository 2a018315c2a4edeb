// Package provider connects Terraform to a cluster. It has a resource and a data source for every kind, which it derives
// from the schema. The decisions about values belong in package attribute.
package provider

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/provider"
	tfschema "github.com/hashicorp/terraform-plugin-framework/provider/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

const providerName = "argon"

type argon struct{ cluster *cluster }

// New returns the provider.
func New() provider.Provider { return argon{&cluster{}} }

func (argon) Metadata(_ context.Context, _ provider.MetadataRequest, res *provider.MetadataResponse) {
	res.TypeName = providerName
}

func (argon) Schema(_ context.Context, _ provider.SchemaRequest, res *provider.SchemaResponse) {
	optional := func(description string) tfschema.StringAttribute {
		return tfschema.StringAttribute{Optional: true, Description: description}
	}
	token := optional("An API token. The default is `$ARGON_TOKEN`, or else the login or the certificate in `certs`.")
	token.Sensitive = true
	res.Schema.Description = "Manages the machines, apps, networks, storage and backups of an Argon cluster."
	res.Schema.Attributes = map[string]tfschema.Attribute{
		"server": optional("The addresses of servers, separated by commas. The first that responds is used. " +
			"The default is `$ARGON_SERVER`, or else the list in `certs`."),
		"certs": optional("The directory that `argon login` or `argon client create` has written. " +
			"The default is `$ARGON_CERTS`, or else `~/.config/argon`."),
		"token":   token,
		"socket":  optional("The admin socket of a local server, such as `/run/argon/admin.sock`. It replaces the three other settings."),
		"project": optional("The project of the new resources that name none. The default is `$ARGON_PROJECT`, or else `default`."),
	}
}

func (p argon) Configure(_ context.Context, req provider.ConfigureRequest, res *provider.ConfigureResponse) {
	options, err := connectionOptions(objectOf(req.Config.Raw))
	if report(&res.Diagnostics, "connect to the cluster", err) {
		return
	}
	p.cluster.configure(options)
}

func connectionOptions(config attribute.Object) (o client.Options, err error) {
	if attribute.HasUnknown(config) {
		return o, errors.New("the provider's settings must be known before the plan")
	}
	setting := func(name string) string {
		return cmp.Or(text(config, name), os.Getenv("ARGON_"+strings.ToUpper(name)))
	}
	if o.Project, o.Socket = cmp.Or(setting("project"), "default"), text(config, "socket"); o.Socket != "" {
		if text(config, "server")+text(config, "certs")+text(config, "token") != "" {
			return o, errors.New("socket cannot be combined with server, certs or token")
		}
		return o, nil
	}
	home, _ := os.UserConfigDir() // Without it, the credentials are reported as missing.
	certs := cmp.Or(setting("certs"), filepath.Join(home, "argon"))
	if token := setting("token"); token != "" {
		o.Credentials, err = client.LoadWithToken(certs, token)
	} else {
		o.Credentials, err = client.LoadCredentials(certs)
	}
	if err != nil {
		return o, err
	}
	o.Address = cmp.Or(setting("server"), strings.Join(o.Credentials.Servers, ","))
	return o, nil
}

func (p argon) Resources(context.Context) (all []func() resource.Resource) {
	for _, k := range schema.KindsInOrder() {
		r := managed{newKind(k, p.cluster)}
		r.status = r.status.Summary()
		all = append(all, func() resource.Resource { return r })
	}
	return all
}

func (p argon) DataSources(context.Context) (all []func() datasource.DataSource) {
	for _, k := range schema.KindsInOrder() {
		d := dataSource{newKind(k, p.cluster)}
		all = append(all, func() datasource.DataSource { return d })
	}
	return all
}
