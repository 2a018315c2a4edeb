// Package route implements "argon route" and "argon domain", which serve apps and machines over HTTPS by host name.
package route

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

type route = *argonv1.Route

// NewCommand returns the "argon route" command.
func NewCommand(sess *session.Session) *cobra.Command {
	routes := crud.Commands[route]{Session: sess, Columns: columns, Details: details}
	return command.Group("route", "Serve apps and machines over HTTPS by host name",
		`  argon route create photos.example.com --to app/immich:2283
  argon route logs photos.example.com`,
		createCommand(routes),
		routes.List(&cobra.Command{Short: "List routes", Example: "  argon route ls"}),
		byAddress(routes.Show(&cobra.Command{Short: "Show a route and its certificate", Example: "  argon route show photos.example.com"})),
		byAddress(setCommand(routes)),
		byAddress(logsCommand(sess)),
		byAddress(routes.Remove(&cobra.Command{Short: "Remove routes", Example: "  argon route rm photos.example.com"})),
	)
}

// byAddress lets a command take HOST/PATH for the name that "create" derives from it.
func byAddress(cmd *cobra.Command) *cobra.Command {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		for i, arg := range args {
			if strings.ContainsAny(arg, "/*") {
				args[i], _, _ = record.ParseRoute(arg)
			}
		}
		return run(cmd, args)
	}
	return cmd
}

func createCommand(routes crud.Commands[route]) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create HOST[/PATH]", Args: command.Takes("HOST[/PATH]"),
		Short: "Send the HTTPS requests for a host to an app or a machine",
		Long: `Creates a route, and waits for its certificate. The servers that have the vote
role serve it on port 443, and redirect port 80 to HTTPS. Point the host's DNS
records at the servers or at the console IP.

The certificate comes from the cluster's ACME CA, or else from the cluster CA.
See "argon domain" for wildcards and for your own certificates.`,
		Example: `  argon route create photos.example.com --to app/immich:2283
  argon route create example.com/admin --to machine/cms:8080 --allow 10.0.0.0/8`,
	}
	spec := addSpecFlags(cmd)
	_ = cmd.MarkFlagRequired("to")
	name := cmd.Flags().String("name", "", "name the route `NAME` (default: derived from the host and the path)")
	noWait := cmd.Flags().Bool("no-wait", false, "do not wait for the certificate")
	routes.NameOf = func(arg string) (derived string) {
		if derived, spec.Host, spec.PathPrefix = record.ParseRoute(arg); *name != "" {
			return *name
		}
		return derived
	}
	routes.AwaitCreate = func(ctx context.Context, c *client.Client, r route) (route, error) {
		if *noWait {
			return r, nil
		}
		return await(ctx, routes.Session, c, r)
	}
	return routes.Create(cmd, spec)
}

const (
	// certificateTimeout is longer than an ACME order may take.
	certificateTimeout = 6 * time.Minute
	// readyTimeout is how long the remaining servers and the target get once clients can connect.
	readyTimeout = 3 * time.Second
)

// await waits until a route is ready. It fails if clients cannot connect, and otherwise only warns.
func await(ctx context.Context, sess *session.Session, c *client.Client, r route) (route, error) {
	name := r.GetMeta().GetName()
	progress := sess.StartProgress("obtaining a certificate for " + r.GetSpec().GetHost())
	r, err := poll(ctx, c, r, certificateTimeout, isServed)
	if err == nil {
		r, err = poll(ctx, c, r, readyTimeout, func(r route) bool { return problemOf(r) == "" })
	}
	switch progress.Stop(); {
	case err != nil:
		return nil, err
	case !isServed(r):
		return nil, fmt.Errorf("route %s was created, but %s; Argon keeps trying: run `argon route show %s`", name, problemOf(r), name)
	case problemOf(r) != "":
		sess.Warn([]string{fmt.Sprintf("route %s: %s", name, problemOf(r))})
	}
	return r, nil
}

// poll reads a route until it is done or has failed, or until the timeout.
func poll(ctx context.Context, c *client.Client, r route, timeout time.Duration, done func(route) bool) (_ route, err error) {
	const interval = 250 * time.Millisecond
	for deadline := time.Now().Add(timeout); err == nil && !done(r) && !hasFailed(r) && time.Now().Before(deadline); {
		if err = backoff.Sleep(ctx, interval); err == nil {
			r, err = client.Get[route](ctx, c, r.GetMeta().GetName())
		}
	}
	return r, err
}

func isServed(r route) bool {
	return r.GetStatus().GetCertificate().GetExpires() != nil && len(r.GetStatus().GetServers()) > 0
}

func hasFailed(r route) bool { return schema.Condition(r, schema.Failed).GetHolds() }

func problemOf(r route) string { return schema.Condition(r, schema.Ready).GetMessage() }

func setCommand(routes crud.Commands[route]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change a route's target or its allowed sources",
		Long: `Changes the given settings without interrupting other requests. Requests that
the previous target is answering have ten seconds to finish. An empty value for
--allow allows all clients.`,
		Example: "  argon route set photos.example.com --to app/immich-next:2283",
	}
	return routes.Set(cmd, addSpecFlags(cmd), map[string]string{"to": "app machine port", "allow": "allowed_sources"}, nil)
}

func addSpecFlags(cmd *cobra.Command) *argonv1.RouteSpec {
	spec := &argonv1.RouteSpec{}
	to := cmd.Flags().String("to", "", "send requests to `TARGET`, which is app/NAME:PORT or machine/NAME:PORT")
	cmd.Flags().StringSliceVar(&spec.AllowedSources, "allow", nil, "accept only clients in `SUBNET` (repeatable)")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if err := parseTarget(*to, spec); err != nil && cmd.Flags().Changed("to") {
			return command.Usagef(cmd, "invalid --to %q (want app/NAME:PORT or machine/NAME:PORT)", *to)
		}
		return nil
	}
	return spec
}

func parseTarget(text string, spec *argonv1.RouteSpec) error {
	kind, rest, _ := strings.Cut(text, "/")
	name, portText, _ := strings.Cut(rest, ":")
	port, err := strconv.ParseUint(portText, 10, 16)
	switch spec.Port = uint32(port); {
	case name != "" && kind == "app":
		spec.App = name
	case name != "" && (kind == "machine" || kind == "vm"):
		spec.Machine = name
	default:
		return errors.New("invalid target")
	}
	return err
}

func formatTarget(s *argonv1.RouteSpec) string {
	if s.GetApp() != "" {
		return fmt.Sprintf("app/%s:%d", s.GetApp(), s.GetPort())
	}
	return fmt.Sprintf("machine/%s:%d", s.GetMachine(), s.GetPort())
}

var sourceNames = map[argonv1.CertificateSource]string{
	argonv1.CertificateSource_CERTIFICATE_SOURCE_UNSPECIFIED: "cluster CA",
	argonv1.CertificateSource_CERTIFICATE_SOURCE_UPLOADED:    "uploaded",
	argonv1.CertificateSource_CERTIFICATE_SOURCE_ACME:        "ACME",
}

func certificateColumn(name string, text func(*argonv1.RouteCertificate) string) output.Column[route] {
	return output.Text(name, func(r route) string {
		if c := r.GetStatus().GetCertificate(); c.GetExpires() != nil {
			return text(c)
		}
		return ""
	})
}

var columns = []output.Column[route]{
	output.Text("name", func(r route) string { return r.GetMeta().GetName() }),
	output.Text("url", func(r route) string { return "https://" + r.GetSpec().GetHost() + r.GetSpec().GetPathPrefix() }),
	output.Text("to", func(r route) string { return formatTarget(r.GetSpec()) }),
	output.Text("healthy", func(r route) string { return strconv.Itoa(int(r.GetStatus().GetHealthyBackends())) }),
	certificateColumn("certificate", func(c *argonv1.RouteCertificate) string { return sourceNames[c.GetSource()] }),
	output.Text("state", func(r route) string {
		switch {
		case hasFailed(r):
			return "failed"
		case problemOf(r) != "":
			return "pending"
		}
		return "ready"
	}),
}

func details(r route) []output.Column[route] {
	fields := []output.Column[route]{
		output.Text("allowed sources", func(r route) string { return cmp.Or(strings.Join(r.GetSpec().GetAllowedSources(), ","), "all") }),
		output.Text("servers", func(r route) string { return strings.Join(r.GetStatus().GetServers(), ",") }),
		certificateColumn("issuer", (*argonv1.RouteCertificate).GetIssuer),
		certificateColumn("expires", func(c *argonv1.RouteCertificate) string { return c.GetExpires().AsTime().Format(time.RFC3339) }),
	}
	if problem := cmp.Or(problemOf(r), r.GetStatus().GetCertificate().GetProblem()); problem != "" {
		fields = append(fields, output.Field[route]("problem", problem))
	}
	return fields
}
