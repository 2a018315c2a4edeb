package cluster

import (
	"cmp"
	"context"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// consoleFlags holds the flags of `argon cluster set` for the console's address and certificate.
type consoleFlags struct {
	name, ip, certFile, keyFile string
	directory, email, caFile    string
	port                        uint16
	// upload is nil if the certificate does not change.
	upload *argonv1.SetConsoleCertificateRequest
}

func (c *consoleFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&c.name, "console-name", "", "DNS `NAME` of the web console and the API; empty removes it")
	flags.StringVar(&c.ip, "console-ip", "",
		"floating `IP` of the web console and the API: an unused address in the voters' subnet; empty removes it")
	flags.StringVar(&c.certFile, "console-cert", "",
		"PEM `FILE` with the web console's TLS certificate and its intermediates; empty reverts to the cluster CA")
	flags.StringVar(&c.keyFile, "console-key", "", "PEM `FILE` with the private key of the web console's TLS certificate")
	flags.StringVar(&c.directory, "acme-directory", "",
		"get certificates for routes and the console from the ACME CA at `URL`, and accept its terms of service; empty disables ACME")
	flags.StringVar(&c.email, "acme-email", "", "contact `ADDRESS` of the ACME account")
	flags.StringVar(&c.caFile, "acme-ca", "",
		"PEM `FILE` with the CA certificates that verify a private ACME server; empty means the system roots")
	flags.Uint16Var(&c.port, "acme-http-port", 0, "`PORT` on which ACME HTTP-01 challenges are answered; 0 means 80")
}

// read adds the given flags to req, and reads the files that they name.
func (c *consoleFlags) read(cmd *cobra.Command, req *argonv1.SetClusterRequest) (err error) {
	changed, set := cmd.Flags().Changed, req.Settings
	set.ConsoleName, set.ConsoleIp = c.name, c.ip
	set.AcmeDirectory, set.AcmeEmail, set.AcmeHttpPort = c.directory, c.email, uint32(c.port)
	if set.AcmeCaPem, err = readPEM("acme-ca", c.caFile); err != nil {
		return err
	}
	disableACME := changed("acme-directory") && c.directory == ""
	for _, f := range []struct{ flag, path string }{
		{"console-name", "console_name"},
		{"console-ip", "console_ip"},
		{"acme-directory", "acme_directory"},
		{"acme-email", "acme_email"},
		{"acme-ca", "acme_ca_pem"},
		{"acme-http-port", "acme_http_port"},
	} {
		if changed(f.flag) || disableACME && strings.HasPrefix(f.flag, "acme-") {
			req.UpdateMask.Paths = append(req.UpdateMask.Paths, f.path)
		}
	}
	if changed("console-cert") || changed("console-key") {
		return c.readUpload(cmd)
	}
	return nil
}

func (c *consoleFlags) readUpload(cmd *cobra.Command) error {
	if (c.certFile == "") != (c.keyFile == "") {
		return command.Usagef(cmd, "--console-cert and --console-key must be given together")
	}
	if c.directory != "" {
		return command.Usagef(cmd, "--console-cert cannot be combined with --acme-directory")
	}
	chain, certErr := readPEM("console-cert", c.certFile)
	key, keyErr := readPEM("console-key", c.keyFile)
	c.upload = &argonv1.SetConsoleCertificateRequest{CertificatePem: chain, KeyPem: key}
	return cmp.Or(certErr, keyErr)
}

// readPEM returns the contents of the PEM file that a flag names, or "" if path is empty.
func readPEM(flag, path string) (string, error) {
	if path == "" {
		return "", nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("--%s: %w", flag, err)
	}
	if block, _ := pem.Decode(data); block == nil || !utf8.Valid(data) {
		return "", fmt.Errorf("--%s: %s is not a PEM file", flag, path)
	}
	return string(data), nil
}

// install uploads the certificate, if one was given, and updates its status in cluster.
func (c *consoleFlags) install(ctx context.Context, sess *session.Session, api *client.Client, cluster *argonv1.Cluster) error {
	if c.upload == nil {
		return nil
	}
	res, err := api.Cluster.SetConsoleCertificate(ctx, c.upload)
	if err != nil {
		return err
	}
	cluster.Console = res.GetConsole()
	sess.Warn(res.GetWarnings())
	return nil
}

// consoleHost returns the host in the console's URL, or "" if the console has no name and no IP.
func consoleHost(c *argonv1.Cluster) string {
	return cmp.Or(c.GetSettings().GetConsoleName(), c.GetSettings().GetConsoleIp())
}

// consoleFields returns the output fields for the console settings that are in use.
func consoleFields(c *argonv1.Cluster) []output.Column[*argonv1.Cluster] {
	var fields output.Fields[*argonv1.Cluster]
	set, status := c.GetSettings(), c.GetConsole()
	fields.Add("console name", set.GetConsoleName())
	fields.Add("console ip", set.GetConsoleIp())
	if end := status.GetCertificateExpires(); end != nil {
		fields.Add("console cert", fmt.Sprintf("%s, issued by %s, expires %s",
			record.FormatEnum(status.GetCertificateSource()), status.GetCertificateIssuer(), output.Time(end)))
	} else if consoleHost(c) != "" {
		fields.Add("console cert", "issued by the cluster CA")
	}
	fields.Add("acme directory", set.GetAcmeDirectory())
	fields.Add("acme email", set.GetAcmeEmail())
	if port := set.GetAcmeHttpPort(); port != 0 {
		fields.Add("acme http port", fmt.Sprint(port))
	}
	return fields
}

// statusConsole shows the console's URL, and the server that has the console IP.
func statusConsole(s *argonv1.StatusResponse) output.Cell {
	c := s.GetCluster()
	url := func(on *argonv1.Server) string {
		return "https://" + net.JoinHostPort(consoleHost(c), fmt.Sprint(on.GetApiPort())) + "/"
	}
	if c.GetSettings().GetConsoleIp() == "" {
		return output.Plain(url(s.GetServer()))
	}
	for _, v := range s.GetServers() {
		if on := v.GetServer(); on.GetMeta().GetId() == c.GetConsole().GetServerId() && c.GetConsole().GetIpProblem() == "" {
			return output.Plain(url(on) + " on " + on.GetMeta().GetName())
		}
	}
	return output.Cell{Text: url(s.GetServer()) + " (no server answers)", Color: output.Yellow}
}
