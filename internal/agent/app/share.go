package app

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net"
	"reflect"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/containerdriver"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/fileserver"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// This file provides the extra services that only the file server of a share gets.

// addFileServerServices mounts the Argon binary and the host's NFS-Ganesha into a file server's
// container, and adds the socket from which the file server learns its clients.
func (s *Services) addFileServerServices(
	to *containerdriver.Service, sockets map[string]func(context.Context, net.Listener) error, m *catalogv1.Machine,
) error {
	if err := mountArgon(to, share.BinaryPath); err != nil {
		return err
	}
	to.FileServer, to.Command = true, []string{share.BinaryPath, "share", "serve"}
	for _, path := range fileserver.HostPaths() {
		to.Mounts = append(to.Mounts, container.Mount{Source: path, Target: path, ReadOnly: true})
	}
	sockets[share.SocketName] = func(ctx context.Context, l net.Listener) error {
		defer context.AfterFunc(ctx, func() { _ = l.Close() })()
		for {
			conn, err := backoff.Accept(l.Accept)
			if err != nil {
				return err
			}
			s.serveFileServer(ctx, conn, m)
		}
	}
	return nil
}

// serveFileServer sends a file server its export and receives its usage, until the connection fails
// or ctx is done. The file server reconnects after a failure.
func (s *Services) serveFileServer(ctx context.Context, conn net.Conn, m *catalogv1.Machine) {
	name := record.QualifiedName(m)
	defer s.shareUsage.set(name, nil)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		<-ctx.Done()
		return conn.Close()
	})
	g.Go(func() error { return s.sendExports(ctx, conn, m.GetMeta().GetId()) })
	g.Go(func() error {
		const maxMessageBytes = 1 << 10
		limited := &io.LimitedReader{R: conn}
		for in := json.NewDecoder(limited); ; {
			var u share.Usage
			limited.N = maxMessageBytes
			if err := in.Decode(&u); err != nil {
				return err
			}
			s.shareUsage.set(name, &argonv1.ShareUsage{
				Name: m.GetMeta().GetName(), Project: m.GetMeta().GetProject(), UsedBytes: u.UsedBytes,
				TotalBytes: u.TotalBytes, Files: u.Files,
			})
		}
	})
	s.o.Log.Debug("a file server disconnected", "share", name, "err", g.Wait())
}

// sendExports writes a file server's export to w, and writes it again whenever it changes.
func (s *Services) sendExports(ctx context.Context, w io.Writer, instanceID string) error {
	var last *share.Export
	for out := json.NewEncoder(w); ; {
		changed := s.o.View.ChangedAmong(catalog.KindMachine, catalog.KindServer, catalog.KindFloatingIP)
		st := s.o.View.State()
		// Once the file server is assigned elsewhere, its record no longer describes this container.
		if m := st.Machines.Get(instanceID); m.GetAssignment().GetServerId() == s.o.ServerID {
			if e := sharerecord.Export(st, m); !reflect.DeepEqual(last, &e) {
				if err := out.Encode(e); err != nil {
					return err
				}
				last = &e
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// ShareUsage returns the usage of the shares that this server serves, sorted by name.
func (s *Services) ShareUsage() []*argonv1.ShareUsage { return s.shareUsage.list() }

// shareUsage holds the last report of each connected file server. It is safe for concurrent use.
type shareUsage struct {
	mu     sync.Mutex
	byName map[string]*argonv1.ShareUsage
}

// set stores a report, or deletes it if u is nil.
func (r *shareUsage) set(name string, u *argonv1.ShareUsage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byName == nil {
		r.byName = map[string]*argonv1.ShareUsage{}
	}
	if r.byName[name] = u; u == nil {
		delete(r.byName, name)
	}
}

func (r *shareUsage) list() (list []*argonv1.ShareUsage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(r.byName)) {
		list = append(list, r.byName[name])
	}
	return list
}
