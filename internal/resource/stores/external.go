package stores

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/ceph/probe"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const probeTimeout = time.Minute

// These patterns keep request fields from being read as options, on a command line or in ceph.conf.
var (
	namePattern     = regexp.MustCompile(`^\w[\w.-]{0,127}$`)
	monitorsPattern = regexp.MustCompile(`^[\w:\[][\w.:,/\[\] -]{0,999}$`)
	keyPattern      = regexp.MustCompile(`^[A-Za-z0-9+/]{38,200}={0,2}$`)
)

func checkConnection(st *catalog.State, c *argonv1.CephConnection, key string) error {
	switch {
	case !monitorsPattern.MatchString(c.GetMonitors()):
		return fmt.Errorf("invalid monitors %.200q (want a comma-separated list of addresses)", c.GetMonitors())
	case !namePattern.MatchString(c.GetUser()):
		return fmt.Errorf("invalid user %.200q", c.GetUser())
	case !namePattern.MatchString(c.GetPool()):
		return fmt.Errorf("invalid pool %.200q", c.GetPool())
	case c.GetFileSystem() != "" && !namePattern.MatchString(c.GetFileSystem()):
		return fmt.Errorf("invalid file system %.200q", c.GetFileSystem())
	case !keyPattern.MatchString(key):
		return errors.New("invalid key (want a CephX key in base64, without a line break)")
	}
	return checkMonitors(st, c)
}

// checkMonitors returns an error if a workload could answer in place of a monitor (decision 0131).
func checkMonitors(st *catalog.State, c *argonv1.CephConnection) error {
	monitors, err := cephrecord.ParseMonitors(c.GetMonitors())
	if err != nil {
		return err
	}
	servers := workload.ServerAddresses(st)
	for _, m := range monitors {
		if user := networks.UserOf(st, m.Addr()); user != "" {
			return fmt.Errorf("the monitor's address %s belongs to %s: remove that first", m.Addr(), user)
		}
		server := servers[m.Addr()]
		if m.Addr().IsLoopback() || m.Addr().IsUnspecified() {
			server = "every server"
		}
		if server != "" && !slices.Contains(driver.MonitorPorts(), m.Port()) {
			return fmt.Errorf("workloads could take the monitor's port %d on %s: use Ceph's default port", m.Port(), server)
		}
	}
	return nil
}

// testConnection tests access to an external cluster from this server. If key is empty, it uses the stored key.
func testConnection(ctx context.Context, w standard.Write, s *catalogv1.Store, key string) (found probe.Cluster, err error) {
	st, name, c := w.State, s.GetMeta().GetName(), s.GetCeph()
	if key == "" {
		stored, ok := resource.ByName(&st.Secrets, c.GetKeySecret())
		if !ok {
			return found, resource.NotFound(catalog.KindSecret, c.GetKeySecret())
		}
		value, err := w.Env.Secrets.Open(ctx, stored, secret.Latest(stored))
		if err != nil {
			return found, err
		}
		key = string(value)
	}
	if err := checkConnection(st, c, key); err != nil {
		return found, resource.Invalidf("%s: %w", subject(name), err)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if found, err = probe.Access(ctx, c, key); err != nil {
		return found, resource.Errorf(resource.ReasonUnsuitable, "%s: test Ceph from server %s: %w",
			subject(name), resource.ServerName(st, w.Env.ServerID), err)
	}
	return found, nil
}

// putKey adds the secret with a store's key to a transaction. If key is empty, the secret must exist,
// and keeps its value.
func putKey(ctx context.Context, w standard.Write, s *catalogv1.Store, key string) error {
	st, name := w.State, s.GetCeph().GetKeySecret()
	switch old := catalog.Named(&st.Secrets, name); {
	case key != "":
		return resource.PutOwnSecret(ctx, w.Env.Secrets, st, w.Txn, resource.OwnSecret(st, name), []byte(key), w.Env.Now())
	case old == nil:
		return resource.NotFound(catalog.KindSecret, name)
	default:
		w.Txn.Touch(old)
		return nil
	}
}
