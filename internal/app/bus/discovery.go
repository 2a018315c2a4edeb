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

// register publishes the address of this server's nats-server in etcd, and returns the addresses
// that the other servers have published. The nats-server dials those addresses until they answer.
// No etcd watch is needed to connect every pair of servers, because the server that registers
// second always sees the first.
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

// deregister removes the address of this server's nats-server from etcd. A failure is harmless:
// servers that start later merely dial a stale address.
func (m *Mesh) deregister(etcd *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), deregisterTimeout)
	defer cancel()
	_, _ = etcd.Delete(ctx, serversPrefix+m.ServerID)
}
