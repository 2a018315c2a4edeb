package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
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

// PrefersSocket reports whether commands use the local server rather than saved credentials. That is
// the case if no credentials directory was specified, and a local server runs or ARGON_DIR is set.
func (s *Session) PrefersSocket() bool {
	_, err := os.Lstat(client.SocketPath(client.DefaultDir))
	return cmp.Or(s.Certs, os.Getenv("ARGON_CERTS")) == "" && (err == nil || os.Getenv("ARGON_DIR") != "")
}

// listedServers returns the server addresses that were saved with the credentials, or "" if the
// command should use the local server instead.
func (s *Session) listedServers() string {
	if s.PrefersSocket() {
		return ""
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

// refreshTimeout bounds the time that refreshCredentials adds to a command.
const refreshTimeout = 2 * time.Second

// refreshCredentials updates a login's CA certificates and the saved server list, and moves the responding
// server to the front of the list. The command has already succeeded, so errors are ignored.
func (s *Session) refreshCredentials(ctx context.Context, c *client.Client) {
	answered := c.LastServer()
	dir, err := s.CredentialsDir()
	if answered == "" || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	if !client.HasCertificate(dir) {
		_ = c.RefreshCA(ctx, dir)
	}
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
	} else if i < 0 { // The console name may be the only address that this host can reach.
		servers = slices.Insert(servers, 0, answered)
	}
	_ = client.SaveServers(dir, servers)
}

// projectFile is the file in the credentials directory that names the default project.
const projectFile = "project"

// savedProject returns the project that was saved with the credentials. It does not apply to the
// admin socket, which may belong to another cluster.
func (s *Session) savedProject() string {
	dir, err := s.CredentialsDir()
	if err != nil || s.Server == "" {
		return ""
	}
	name, _ := os.ReadFile(filepath.Join(dir, projectFile)) // The file is optional.
	return strings.TrimSpace(string(name))
}

// SaveProject sets the project that commands use with the saved credentials.
func (s *Session) SaveProject(name string) error {
	dir, err := s.CredentialsDir()
	if err != nil {
		return err
	}
	if err := renameio.WriteFile(filepath.Join(dir, projectFile), []byte(record.ProjectKey(name)+"\n"), 0o644); err != nil {
		return fmt.Errorf("save the default project: %w", err)
	}
	return nil
}
