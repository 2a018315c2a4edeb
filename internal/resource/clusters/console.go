package clusters

import (
	"cmp"
	"context"
	"math"
	"net/mail"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/resource/webcert"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file validates the console's address and ACME settings, and installs its certificate.

const maxACMECABytes, maxACMETextBytes = 16 << 10, 1 << 10

// isConsoleSetting reports whether a field of Settings configures the console's address or ACME.
func isConsoleSetting(path string) bool {
	return strings.HasPrefix(path, "console_") || strings.HasPrefix(path, "acme_")
}

// checkConsole validates the console settings that result from an update. It rewrites the name and
// the IP in set to their canonical forms.
func (s Service) checkConsole(ctx context.Context, set *argonv1.Settings, mask []string) error {
	if !slices.ContainsFunc(mask, isConsoleSetting) {
		return nil
	}
	set.ConsoleName = strings.ToLower(strings.TrimSuffix(set.GetConsoleName(), "."))
	ip, err := netip.ParseAddr(set.GetConsoleIp())
	if err == nil {
		set.ConsoleIp = ip.String()
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	old := st.Cluster.GetSettings()
	next := withSettings(old, set, mask)
	if err := cmp.Or(checkConsoleName(st, next.GetConsoleName()), checkACME(next),
		checkChallengePort(st, consoleip.ChallengePort(next))); err != nil {
		return err
	}
	if next.GetConsoleIp() == "" || next.GetConsoleIp() == old.GetConsoleIp() {
		return nil
	}
	if err := checkConsoleIP(st, next.GetConsoleIp()); err != nil {
		return err
	}
	if s.Env.AddressInUse != nil && s.Env.AddressInUse(ctx, ip) {
		return resource.Errorf(resource.ReasonInUse, "console IP: another host on the network has %s already: choose another address", ip)
	}
	return nil
}

// withSettings returns a copy of old in which the fields in mask are taken from set.
func withSettings(old, set *argonv1.Settings, mask []string) *argonv1.Settings {
	next := cmp.Or(proto.CloneOf(old), &argonv1.Settings{})
	for _, path := range mask {
		_ = schema.SetField(next.ProtoReflect(), set.ProtoReflect(), path) // SetCluster has validated the path.
	}
	return next
}

func checkConsoleName(st *catalog.State, name string) error {
	if name == "" || name == st.Cluster.GetSettings().GetConsoleName() {
		return nil
	}
	if !record.IsDNSName(name) {
		return resource.Invalidf("invalid console name %.80q (want a DNS name outside argon.internal, such as argon.example.com)", name)
	}
	for r := range st.RoutesOfHost(name) {
		return resource.Errorf(resource.ReasonInUse, "console name %s is the host of route %s: choose another name",
			name, record.QualifiedName(r))
	}
	for s := range st.Servers.Values() {
		if record.SameAddress(s.GetAddress(), name) {
			return resource.Errorf(resource.ReasonInUse,
				"console name %s is the address of server %s: choose another name", name, s.GetMeta().GetName())
		}
	}
	return nil
}

func checkConsoleIP(st *catalog.State, text string) error {
	ip, err := netip.ParseAddr(text)
	if err != nil || ip.Is4In6() || ip.Zone() != "" {
		return resource.Invalidf("invalid console IP %.50q (want an IPv4 or IPv6 address without a prefix length)", text)
	}
	if err := networks.CheckAddressUnused(st, resource.Object{Kind: "console IP", Name: text}, ip); err != nil {
		return err
	}
	for s := range st.Servers.Values() {
		if consoleip.CanHold(s, ip) {
			return nil
		}
	}
	return resource.Invalidf("console IP %s is not a host address in a subnet of any voter", ip)
}

func checkACME(set *argonv1.Settings) error {
	directory, email, ca := set.GetAcmeDirectory(), set.GetAcmeEmail(), set.GetAcmeCaPem()
	if directory == "" {
		if email != "" || ca != "" || set.GetAcmeHttpPort() != 0 {
			return resource.Invalidf("the ACME email address, CA and challenge port require an ACME directory")
		}
		return nil
	}
	if u, err := url.Parse(directory); err != nil || u.Scheme != "https" || u.Host == "" || u.User != nil ||
		len(directory) > maxACMETextBytes {
		return resource.Invalidf("invalid ACME directory (want an https URL without credentials)")
	}
	if set.GetConsoleName() == "" && set.GetAcmeHttpPort() != 0 {
		return resource.Invalidf("the ACME challenge port applies only to the console, and requires a console name")
	}
	if a, err := mail.ParseAddress(email); email != "" && (err != nil || a.Address != email || len(email) > maxACMETextBytes) {
		return resource.Invalidf("invalid ACME email address %.80q", email)
	}
	if _, err := pki.ParseCertificates([]byte(ca)); ca != "" && (err != nil || len(ca) > maxACMECABytes) {
		return resource.Invalidf("invalid ACME CA (want only PEM certificates, at most %d bytes)", maxACMECABytes)
	}
	return nil
}

func checkChallengePort(st *catalog.State, port uint32) error {
	if port == 0 || port == consoleip.ChallengePort(st.Cluster.GetSettings()) {
		return nil
	}
	if port > math.MaxUint16 {
		return resource.Invalidf("invalid ACME challenge port %d (want 1-65535)", port)
	}
	if slices.Contains(layout.UnderlayOf(st, "").Ports, uint16(port)) || port == record.HTTPSPort && st.Routes.Len() > 0 {
		return resource.Errorf(resource.ReasonInUse, "ACME challenge port %d is reserved for the cluster: choose another port", port)
	}
	for m := range st.MachinesAt(port) {
		if slices.ContainsFunc(m.GetSpec().GetPorts(),
			func(p *argonv1.PublishedPort) bool { return p.GetClusterPort() == port && !p.GetUdp() }) {
			return resource.Errorf(resource.ReasonInUse, "ACME challenge port %d is published by %s", port, volumes.DescribeOwner(m))
		}
	}
	for app := range st.Apps.Values() { // An app keeps its ports while it has no instance.
		if workload.Publishes(app.GetSpec().GetTemplate(), &argonv1.PublishedPort{ClusterPort: port}) {
			return resource.Errorf(resource.ReasonInUse, "ACME challenge port %d is published by app %s",
				port, app.GetMeta().GetName())
		}
	}
	return nil
}

// SetConsoleCertificate installs the administrator's certificate for browsers, or removes it.
func (s Service) SetConsoleCertificate(
	ctx context.Context, req *argonv1.SetConsoleCertificateRequest,
) (_ *argonv1.SetConsoleCertificateResponse, err error) {
	env := s.Env
	var c webcert.Certificate
	if req.GetCertificatePem() != "" || req.GetKeyPem() != "" {
		if c.TLS, err = webcert.Parse([]byte(req.GetCertificatePem()), []byte(req.GetKeyPem()), env.Now()); err != nil {
			return nil, resource.Invalidf("invalid console certificate: %w", err)
		}
	}
	vault := webcert.Vault{Store: env.Store, View: env.View, Keys: env.Secrets, Now: env.Now}
	err = env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if err := checkUpload(st.Cluster.GetSettings(), c); err != nil {
			return err
		}
		return vault.Put(ctx, st, txn, webcert.ConsoleSecret, c)
	})
	if err != nil {
		return nil, err
	}
	cluster, err := vault.Describe(ctx, c, "")
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	return &argonv1.SetConsoleCertificateResponse{Console: cluster.GetConsole(), Warnings: webcert.Warnings(cluster, env.Now())}, nil
}

func checkUpload(set *argonv1.Settings, c webcert.Certificate) error {
	hosts := webcert.Hosts(set)
	switch {
	case consoleip.UsesACME(set):
		return resource.Errorf(resource.ReasonUnsuitable, "the console certificate is managed by ACME: clear the ACME directory first")
	case c.TLS == nil:
		return nil
	case len(hosts) == 0:
		return resource.Errorf(resource.ReasonUnsuitable, "a console certificate requires a console name or a console IP")
	}
	if err := c.TLS.Leaf.VerifyHostname(hosts[0]); err != nil {
		return resource.Invalidf("invalid console certificate: %w", err)
	}
	return nil
}
