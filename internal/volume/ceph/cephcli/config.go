package cephcli

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/renameio/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
)

// CommonOptions holds the ceph.conf options of all clients and daemons.
const CommonOptions = `# By default, a client also accepts a monitor that has no key, and then obeys it. This stops only simple impostors.
auth_client_required = cephx
ms_mon_client_mode = secure

# Leave a silent monitor as quickly as the other monitors do.
mon_client_hunt_interval = 1
mon_client_ping_interval = 1
mon_client_ping_timeout = 3

# A client learns that a silent OSD is down only by requesting a new OSD map, which by default it does
# after waiting for 10 to 15 s. This timeout does not fail the request.
objecter_timeout = 0.5
objecter_tick_interval = 0.5
`

// Config returns the content of a ceph.conf for a client of the same cluster that has the given key. A client contacts all
// monitors at once, because the server of any one may have failed.
func (c *Client) Config(key string) ([]byte, error) {
	if strings.ContainsAny(c.FSID+key, "\r\n") {
		return nil, errors.New("write Ceph client configuration: a value contains a line break")
	}
	var monHost []string
	for _, at := range c.Monitors {
		monHost = append(monHost, "v2:"+at.String())
	}
	return fmt.Appendf(nil, `[global]
fsid = %s
mon_host = %s
key = %s
keyring = /dev/null
log_file = ""
admin_socket = ""
client_mount_timeout = 10
mon_client_hunt_parallel = 5
%s`, c.FSID, strings.Join(monHost, ","), key, CommonOptions), nil
}

// New writes a client configuration that only its owner can read to path, and returns a Client that
// uses it. The file is replaced atomically, and only if it differs.
func New(path string, c *argonv1.CephConnection, key string) (*Client, error) {
	monitors, err := cephrecord.ParseMonitors(c.GetMonitors())
	if err != nil {
		return nil, err
	}
	client := &Client{Conf: path, FSID: c.GetFsid(), Monitors: monitors, User: c.GetUser(), Pool: c.GetPool(), FileSystem: c.GetFileSystem()}
	config, err := client.Config(key)
	if err != nil {
		return nil, err
	}
	if old, _ := os.ReadFile(path); !bytes.Equal(old, config) {
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), renameio.WriteFile(path, config, 0o600))
		if err != nil {
			return nil, fmt.Errorf("write Ceph client configuration: %w", err)
		}
	}
	return client, nil
}
