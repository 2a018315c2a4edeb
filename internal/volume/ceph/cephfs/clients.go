package cephfs

import (
	"context"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// Session identifies a client of a file system.
type Session struct {
	User     string `json:"entity_id"`
	Hostname string `json:"hostname"`
	// Address is the client's address with its nonce.
	Address string `json:"-"`
}

func firstRank(c *cephcli.Client) string { return "mds." + c.FileSystem + ":0" }

// Sessions lists the clients of the file system.
func Sessions(ctx context.Context, c *cephcli.Client) (list []Session, err error) {
	var sessions []struct {
		Metadata Session `json:"client_metadata"`
		Instance string  `json:"inst"` // such as "client.4305 192.0.2.1:0/1234"
	}
	err = c.JSON(ctx, &sessions, "ceph", "tell", firstRank(c), "session", "ls")
	for _, s := range sessions {
		_, s.Metadata.Address, _ = strings.Cut(s.Instance, " ")
		list = append(list, s.Metadata)
	}
	return list, err
}

// Evict blocklists the clients with this host name, and releases their locks and capabilities.
func Evict(ctx context.Context, c *cephcli.Client, hostname string) error {
	_, err := c.Run(ctx, "ceph", "tell", firstRank(c), "session", "evict", "client_metadata.hostname="+hostname)
	return err
}

// Fence blocklists clients that may still be running. The metadata servers then drop their sessions.
// Unlike the entry that Evict adds, these entries do not expire after an hour.
func Fence(ctx context.Context, c *cephcli.Client, sessions []Session) error {
	var commands [][]string
	for _, s := range sessions {
		commands = append(commands, []string{"osd", "blocklist", "add", s.Address, strconv.Itoa(cephcli.BlocklistSeconds)})
	}
	return c.Batch(ctx, commands...)
}
