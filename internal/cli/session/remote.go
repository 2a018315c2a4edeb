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

// CredentialsDir is where the client certificate is.
func (s *Session) CredentialsDir() (string, error) {
	if certs := cmp.Or(s.Certs, os.Getenv("ARGON_CERTS")); certs != "" {
		return certs, nil
	}
	config, err := os.UserConfigDir()
	if err != nil {
		return "", errors.New("client certificate: no home directory to find it in: say where it is with --certs")
	}
	return filepath.Join(config, "argon"), nil
}

// listedServers are those that the client certificate came with, if it is to be
// used: because somebody says where it is, or because no server runs here.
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

// followTimeout bounds what a command takes longer for the next one's sake.
const followTimeout = 2 * time.Second

// refreshServers keeps the list of servers beside the client certificate as it is
// now, the one that answered first. The command has done its work: nothing that
// fails here is told.
func (s *Session) refreshServers(ctx context.Context, c *client.Client) {
	answered := c.Answered()
	dir, err := s.CredentialsDir()
	if answered == "" || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, followTimeout)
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
