package devcluster

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/google/renameio/v2"
)

// state is the content of dev.json, which lets another process manage the cluster.
type state struct {
	// ID distinguishes this cluster's namespaces from those of other clusters. It is derived from
	// Dir.
	ID     string   `json:"id"`
	Dir    string   `json:"dir"`
	Binary string   `json:"binary"`
	Flags  []string `json:"flags,omitempty"`
	Env    []string `json:"env,omitempty"`
	Netns  bool     `json:"netns"`
	Disk   int64    `json:"disk,omitempty"`
	// VolumeDisk and CatalogDisk are described in Options.
	VolumeDisk  int64         `json:"volumeDisk,omitempty"`
	CatalogDisk bool          `json:"catalogDisk,omitempty"`
	Servers     []serverState `json:"servers"`
}

type serverState struct {
	Name        string `json:"name"`
	Dir         string `json:"dir"`
	Address     string `json:"address"`
	DataAddress string `json:"dataAddress,omitempty"`
	Zone        string `json:"zone,omitempty"`
	Witness     bool   `json:"witness,omitempty"`
	// IsCut is true if the server is cut off the main network. CutFrom lists the servers that
	// this server cannot send to, because its packets to them are dropped.
	IsCut   bool     `json:"cut,omitempty"`
	CutFrom []string `json:"cutFrom,omitempty"`
}

func statePath(dir string) string { return filepath.Join(dir, "dev.json") }

func loadState(dir string) (*state, error) {
	data, err := os.ReadFile(statePath(dir))
	if err != nil {
		return nil, fmt.Errorf("dev cluster: %w", err)
	}
	var s state
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, fmt.Errorf("dev cluster: %s: %w", statePath(dir), err)
	}
	return &s, nil
}

// save applies a change to the state and writes dev.json.
func (c *Cluster) save(change func()) error {
	c.saving.Lock()
	defer c.saving.Unlock()
	change()
	data, err := json.MarshalIndent(c.state, "", "  ")
	if err != nil {
		return err
	}
	return renameio.WriteFile(statePath(c.state.Dir), append(data, '\n'), 0o600)
}

// plan validates the options and determines the contents of dev.json.
func plan(o Options) (*Cluster, error) {
	if o.Servers < 1 || o.Servers > MaxServers {
		return nil, fmt.Errorf("dev cluster: invalid number of servers %d (want 1 to %d)", o.Servers, MaxServers)
	}
	if o.Witness && o.Servers < 2 {
		return nil, errors.New("dev cluster: a witness needs at least one other server")
	}
	if o.Netns && os.Geteuid() != 0 {
		return nil, errors.New("dev cluster: network namespaces need root: run this as root, or without --netns")
	}
	if o.IPv6 && !o.Netns {
		return nil, errors.New("dev cluster: IPv6 addresses need network namespaces: add --netns")
	}
	if o.DataLink && !o.Netns {
		return nil, errors.New("dev cluster: a data link needs network namespaces: add --netns")
	}
	if o.Disk > 0 && o.VolumeDisk > 0 {
		return nil, errors.New("dev cluster: a server disk and a separate volume disk are mutually exclusive")
	}
	if o.CatalogDisk && o.Unformed {
		return nil, errors.New("dev cluster: a separate catalog disk needs a formed cluster")
	}
	if (o.Disk+o.VolumeDisk > 0 || o.CatalogDisk) && os.Geteuid() != 0 {
		return nil, errors.New("dev cluster: simulated disks need root: run this as root")
	}
	dir, err := makeDir(o.Dir)
	if err != nil {
		return nil, err
	}
	if o.Binary == "" {
		if o.Binary, err = os.Executable(); err != nil {
			return nil, fmt.Errorf("dev cluster: find argon executable: %w", err)
		}
	}
	sum := sha256.Sum256([]byte(dir))
	s := state{
		ID: hex.EncodeToString(sum[:4]), Dir: dir,
		Binary: o.Binary, Flags: o.Flags, Env: o.Env, Netns: o.Netns, Disk: o.Disk, VolumeDisk: o.VolumeDisk,
		CatalogDisk: o.CatalogDisk,
	}
	prefix := netnsPrefix
	if o.IPv6 {
		prefix = netnsPrefix6
	}
	if !o.Netns {
		if prefix, err = freeLoopback(o.Servers); err != nil {
			return nil, err
		}
	}
	for i := 1; i <= o.Servers; i++ {
		name := "s" + strconv.Itoa(i)
		server := serverState{Name: name, Dir: filepath.Join(dir, name), Address: prefix + strconv.Itoa(i)}
		server.Witness = o.Witness && i == o.Servers
		if o.DataLink {
			server.DataAddress = inLAN(server.Address)
		}
		if o.Zones {
			server.Zone = "z" + strconv.Itoa((i-1)%MaxZones+1)
		}
		s.Servers = append(s.Servers, server)
	}
	return newCluster(s, o.Progress), nil
}

// makeDir creates the cluster's directory and fails if it is in use. Other users may traverse but
// not list it, because guests run as separate users.
func makeDir(dir string) (string, error) {
	if dir == "" {
		dir, err := os.MkdirTemp("", "argon-")
		if err != nil {
			return "", err
		}
		return dir, os.Chmod(dir, 0o711)
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if len(dir) > maxDirLen {
		return "", fmt.Errorf("dev cluster: %s is longer than %d bytes, which is too long for its socket paths: choose a shorter --dir",
			dir, maxDirLen)
	}
	if _, err := os.Stat(statePath(dir)); !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("dev cluster: a cluster already exists in %s: stop it with `argon dev down`, or choose another --dir", dir)
	}
	err = os.MkdirAll(dir, 0o711)
	if err == nil {
		err = os.Chmod(dir, 0o711)
	}
	if err != nil {
		return "", fmt.Errorf("dev cluster: %w", err)
	}
	return dir, nil
}

// firstPort and lastPort bound the range of a server's default ports. The last four ports are for
// the app etcd, for messaging and for routes.
const (
	firstPort = 7440
	lastPort  = 7447
)

// freeLoopback finds an unused loopback address prefix, such as "127.83.12.". A prefix counts as
// unused if the server ports are free on its first few addresses. Each cluster gets its own prefix,
// so that several clusters can run at once on the standard ports.
func freeLoopback(servers int) (string, error) {
	for range 64 {
		prefix := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(256))
		if loopbackIsFree(prefix, servers) {
			return prefix, nil
		}
	}
	return "", errors.New("dev cluster: no free loopback addresses found in 64 attempts: stop other clusters first")
}

func loopbackIsFree(prefix string, servers int) bool {
	for i := 1; i <= servers; i++ {
		for port := firstPort; port <= lastPort; port++ {
			l, err := net.Listen("tcp", net.JoinHostPort(prefix+strconv.Itoa(i), strconv.Itoa(port)))
			if err != nil {
				return false
			}
			_ = l.Close()
		}
	}
	return true
}
