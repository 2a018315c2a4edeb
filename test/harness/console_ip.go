package harness

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// SetConsoleIP gives the cluster a console IP in the servers' subnet, waits until a server answers
// there, and returns the address with the API port. If the servers have network namespaces, connect
// with DialContext, or start the browser with c.AtClients(cmd.Start).
func (c *Cluster) SetConsoleIP() netip.AddrPort {
	c.T.Helper()
	raw := netip.MustParseAddr(c.S(1).Address).AsSlice()
	raw[len(raw)-1] = 200
	ip, _ := netip.AddrFromSlice(raw)
	c.Argon(c.S(1), "cluster", "set", "--console-ip", ip.String())
	c.ConsoleServer(c.S(1))
	return netip.AddrPortFrom(ip, identity.DefaultAPIPort)
}

// ConsoleServer waits until the console IP is assigned to a server other than those named, and that
// server answers there. It reads the assignment from s.
func (c *Cluster) ConsoleServer(s *devcluster.Server, not ...string) (holder *devcluster.Server) {
	c.T.Helper()
	c.Eventually("a server answers on the console IP (not "+strings.Join(not, ", ")+")", func() bool {
		res, _ := c.Status(s)
		for _, v := range res.GetServers() {
			m := v.GetServer().GetMeta()
			if m.GetId() != res.GetCluster().GetConsole().GetServerId() || slices.Contains(not, m.GetName()) {
				continue
			}
			holder = c.ByName(m.GetName())
			leaf, err := c.Handshake(res.GetCluster().GetSettings().GetConsoleIp(), pki.ServerHostname,
				res.GetCluster().GetCaCertificatePem())
			return err == nil && leaf.Subject.CommonName == m.GetId()
		}
		return false
	})
	return holder
}

// Handshake connects to the API port of an IP address, verifies the certificate for a host name or
// address against the given CA, and returns the certificate.
func (c *Cluster) Handshake(ip, host, caPEM string) (*x509.Certificate, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Second)
	defer cancel()
	raw, err := c.DialContext(ctx, "tcp", net.JoinHostPort(ip, strconv.Itoa(identity.DefaultAPIPort)))
	if err != nil {
		return nil, err
	}
	defer raw.Close()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(caPEM))
	conn := tls.Client(raw, &tls.Config{ServerName: host, RootCAs: roots})
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return conn.ConnectionState().PeerCertificates[0], nil
}
