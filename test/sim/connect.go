package sim

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/confined"
)

// connect creates the client and the store that match a server's roles.
func (w *World) connect(s *server, r *argonv1.Server) (err error) {
	if s.cli, err = w.clientFor(r); err != nil {
		return err
	}
	if !record.Confined(r) {
		s.store, err = catalog.Open(w.running, s.cli)
		return err
	}
	s.typed = confined.NewClient(s.cli.ActiveConnection())
	s.store, err = catalog.OpenConfinable(w.running, s.cli, func() catalog.Remote { return s.typed })
	return err
}

// clientFor returns a server's etcd client. A confined server cannot share a client with other
// servers, because voters identify the caller by the connection's certificate.
func (w *World) clientFor(r *argonv1.Server) (_ *clientv3.Client, err error) {
	if record.Confined(r) || w.opts.Unshared {
		return w.register(w.anyVoter().member.NewClientFor(w.running, r))
	}
	if w.sharers%serversPerClient == 0 {
		if w.shared, err = w.register(w.anyVoter().member.NewClient()); err != nil {
			return nil, err
		}
	}
	w.sharers++
	return w.shared, nil
}

// register points a new etcd client at all voters, and records the client so that stopServers closes
// it.
func (w *World) register(cli *clientv3.Client, err error) (*clientv3.Client, error) {
	if err != nil {
		return nil, err
	}
	cli.SetEndpoints(w.endpoints()...)
	w.clients = append(w.clients, cli)
	return cli, nil
}
