package session

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/query"
)

// CredentialsDir returns the directory of the client certificate.
func (s *Session) CredentialsDir() (string, error) {
	if certs := cmp.Or(s.Certs, os.Getenv("ARGON_CERTS")); certs != "" {
		return certs, nil
	}
	config, err := os.UserConfigDir()
	if err != nil {
		return "", errors.New("find client certificate: no home directory: specify its directory with --certs")
	}
	return filepath.Join(config, "argon"), nil
}

// listedServers returns the server addresses that were saved with the client certificate, or "" if
// the command should use the local server instead. The local server is used only if no certificate
// directory was specified. In addition, a local server must be running or ARGON_DIR must be set.
func (s *Session) listedServers() string {
	if cmp.Or(s.Certs, os.Getenv("ARGON_CERTS")) == "" {
		if _, err := os.Lstat(client.SocketPath(client.DefaultDir)); err == nil || os.Getenv("ARGON_DIR") != "" {
			return ""
		}
	}
	dir, err := s.CredentialsDir()
	if err != nil {
		return ""
	}
	servers, err := client.LoadServers(dir)
	if err != nil {
		return ""
	}
	return strings.Join(servers, ",")
}

// refreshTimeout bounds the time that refreshServers adds to a command.
const refreshTimeout = 2 * time.Second

// refreshServers updates the server list saved with the client certificate, and moves the
// responding server to the front of the list. The command has already succeeded, so errors are
// ignored.
func (s *Session) refreshServers(ctx context.Context, c *client.Client) {
	answered := c.LastServer()
	dir, err := s.CredentialsDir()
	if answered == "" || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	list, err := query.ListServers(ctx, c)
	if err != nil {
		return
	}
	var servers []string
	for _, v := range list {
		s := v.GetServer()
		servers = append(servers, net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort()))))
	}
	if i := slices.Index(servers, answered); i > 0 {
		servers = slices.Insert(slices.Delete(servers, i, i+1), 0, answered)
	}
	_ = client.SaveServers(dir, servers)
}
