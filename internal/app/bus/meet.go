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
	// serversPrefix is where each server says where its part of the mesh is.
	serversPrefix = "bus/"
	// leaveTimeout bounds how long it takes to say that it has ended.
	leaveTimeout = time.Second
)

// enter says where this server is, and returns where the others are, which it then calls
// until they answer. Of any two, the one that came later finds the other one here; so all
// are connected, and nobody has to watch who comes.
func (m *Mesh) enter(ctx context.Context, etcd *clientv3.Client) ([]*url.URL, error) {
	own, at := serversPrefix+m.ServerID, net.JoinHostPort(m.Address, strconv.Itoa(Port))
	if _, err := etcd.Put(ctx, own, at); err != nil {
		return nil, fmt.Errorf("say where this server's part of the mesh is: %w", err)
	}
	res, err := etcd.Get(ctx, serversPrefix, clientv3.WithPrefix())
	if err != nil {
		return nil, fmt.Errorf("find the others' parts of the mesh: %w", err)
	}
	var others []*url.URL
	for _, kv := range res.Kvs {
		if string(kv.Key) != own {
			others = append(others, &url.URL{Scheme: "nats-route", Host: string(kv.Value)})
		}
	}
	return others, nil
}

// leave spares those who come later a call. If it fails, they call in vain.
func (m *Mesh) leave(etcd *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	_, _ = etcd.Delete(ctx, serversPrefix+m.ServerID)
}
