// Package lastknown keeps DHCP, DNS and published ports working in a daemon that has been restarted
// and cannot reach the catalog. A running daemon saves a snapshot of what these services need, and
// the next daemon serves from it until it has read the catalog. See docs/decisions/0086.
//
// The snapshot may be stale. It is never used to start or thaw a guest, to grant a permit, to attach
// a volume, or to change the kernel's devices, addresses and rules.
package lastknown

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/publish"
)

// Snapshot holds what the network services of one server need. It contains no keys or passwords.
type Snapshot struct {
	// StartID identifies the supervisor under which the snapshot was taken. The guests end with that
	// supervisor, and so does the snapshot's validity.
	StartID      string
	Networks     []layout.Network
	Publications []network.Publication
	Backends     []publish.Backend
	// Rates holds the bandwidth limit of each machine in Backends, in bytes per second.
	Rates   map[string]uint64
	Servers []Server
}

// Server holds what is needed to open a port tunnel to a server, and to accept one from it.
type Server struct {
	ID, Address, DataAddress, CertificateSerial string
	DataPort                                    uint32
}

// Take returns a snapshot of the catalog, the networks that are being served, and the local backends
// of published ports. The cost is linear in the number of servers, published ports and members of
// those networks.
func Take(startID string, st *catalog.State, networks []layout.Network, backends []publish.Backend) *Snapshot {
	s := &Snapshot{StartID: startID, Publications: publish.Publications(st), Backends: backends, Rates: map[string]uint64{}}
	for _, n := range networks {
		// Copy only what the gateway services read. Floating IPs, for example, hold BGP passwords.
		s.Networks = append(s.Networks, layout.Network{
			ID: n.ID, Name: n.Name, Number: n.Number, LAN: n.LAN, VLAN: n.VLAN, Subnets: n.Subnets, Router: n.Router,
			Isolated: n.Isolated, Encrypted: n.Encrypted, CustomMTU: n.CustomMTU, Members: n.Members, Updates: n.Updates,
		})
	}
	for _, b := range backends {
		s.Rates[b.Target.MachineID] = st.Machines.Get(b.Target.MachineID).GetSpec().GetLimits().GetNetworkBytesPerSecond()
	}
	if len(s.Publications) == 0 {
		return s // There are no tunnels.
	}
	for id, one := range st.Servers.All() {
		s.Servers = append(s.Servers, Server{
			ID: id, Address: one.GetAddress(), DataAddress: one.GetDataAddress(), DataPort: one.GetDataPort(),
			CertificateSerial: one.GetCertificateSerial(),
		})
	}
	return s
}

// servers returns a catalog that holds only the snapshot's servers.
func (s *Snapshot) servers() *catalog.State {
	st := catalog.NewState()
	for _, one := range s.Servers {
		st.Servers.Put(one.ID, &argonv1.Server{
			Meta:    &argonv1.Meta{Id: one.ID, Name: one.Address},
			Address: one.Address, DataAddress: one.DataAddress, DataPort: one.DataPort, CertificateSerial: one.CertificateSerial,
		})
	}
	return st
}

// Load reads the snapshot at path. It returns nil if there is none, or if it was taken under another
// supervisor, for example before a reboot.
func Load(path, startID string) (*Snapshot, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	s := &Snapshot{}
	if err == nil {
		err = json.Unmarshal(data, s)
	}
	if err != nil {
		return nil, fmt.Errorf("read snapshot %s: %w", path, err)
	}
	if s.StartID != startID {
		return nil, nil
	}
	return s, nil
}

// The pause between snapshots is minPause, plus one second for every bytesPerSecond of the last
// snapshot's size. A large cluster thus gets an older snapshot instead of a busier daemon.
const (
	minPause       = time.Second
	bytesPerSecond = 256 << 10
)

// Keep saves the result of take at path periodically, and once more when ctx is done. It writes only
// a snapshot that has changed, and logs failures.
func Keep(ctx context.Context, path string, take func() *Snapshot, log *slog.Logger) {
	var saved []byte
	failing := false
	for pause, last := minPause, false; !last; {
		last = backoff.Sleep(ctx, pause) != nil
		if last && saved == nil {
			return // The daemon may not have adopted its networks and guests yet.
		}
		data, err := json.Marshal(take())
		pause = minPause + time.Duration(len(data)/bytesPerSecond)*time.Second
		if err == nil && !bytes.Equal(data, saved) {
			err = replaceFile(path, data)
		}
		if err == nil {
			saved = data
		} else if !failing {
			log.Warn("failed to save the last known state of the network services; retrying", "err", err)
		}
		failing = err != nil
	}
}

// replaceFile replaces a file atomically. It does not sync, because a reboot invalidates the file.
func replaceFile(path string, data []byte) error {
	if err := os.WriteFile(path+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
