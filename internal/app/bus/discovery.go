package bus

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// serversPrefix is the etcd key prefix under which each server registers its mesh address.
	serversPrefix = "bus/"
	// deregisterTimeout bounds the removal of this server's registration.
	deregisterTimeout = time.Second
)

// register publishes this server's mesh address and returns the addresses of the other servers,
// which the nats-server dials until they answer. For any pair of servers, whichever registers
// second sees the first, so the mesh is complete without an etcd watch.
func (m *Mesh) register(ctx context.Context, etcd *clientv3.Client) ([]*url.URL, error) {
	own, at := serversPrefix+m.ServerID, net.JoinHostPort(m.Address, strconv.Itoa(Port))
	if _, err := etcd.Put(ctx, own, at); err != nil {
		return nil, fmt.Errorf("register this server's NATS mesh address: %w", err)
	}
	res, err := etcd.Get(ctx, serversPrefix, clientv3.WithPrefix())
	if err != nil {
		return nil, fmt.Errorf("list NATS mesh peers: %w", err)
	}
	var others []*url.URL
	for _, kv := range res.Kvs {
		if string(kv.Key) != own {
			others = append(others, &url.URL{Scheme: "nats-route", Host: string(kv.Value)})
		}
	}
	return others, nil
}

// deregister removes this server's mesh address. A failure is harmless: servers that start later
// merely dial a stale address.
func (m *Mesh) deregister(etcd *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), deregisterTimeout)
	defer cancel()
	_, _ = etcd.Delete(ctx, serversPrefix+m.ServerID)
}
