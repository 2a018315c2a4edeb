package rpc

import (
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestSetServer(t *testing.T) {
	w := newFixture(t)
	there := *w.env
	there.ServerID = "B"
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(ForSocket(New(b.local, w.env.Log).Handler()))
	w.setPeers(onePeer{"B", b.listener})
	lost := &argonv1.Server{Meta: &argonv1.Meta{Id: "L", Name: "l"}, Roles: record.AllRoles(), Address: "192.0.2.9", CertificateSerial: "1"}
	w.must(w.store.Servers.Create(t.Context(), lost))
	for _, c := range []struct {
		name, address string
		want          connect.Code
		says          string
	}{
		{"a", "192.0.2.7", 0, ""},
		{"a", "192.0.2.1", connect.CodeFailedPrecondition, "server a: not an address of this host"},
		{"a", "", connect.CodeInvalidArgument, "specify exactly one of address"},
		{"b", "192.0.2.7", 0, ""},
		{"b", "192.0.2.1", connect.CodeFailedPrecondition, "server b: not an address of this host"},
		{"l", "192.0.2.7", connect.CodeFailedPrecondition, "start it with --address 192.0.2.7"},
		{"nobody", "192.0.2.7", connect.CodeNotFound, "[LIST server]"},
	} {
		_, err := w.servers.SetServer(t.Context(), &argonv1.SetServerRequest{Name: c.name, Address: c.address})
		wantError(t, err, c.want, c.says)
	}
	for _, c := range []struct {
		name, address, data string
		want                connect.Code
		says                string
	}{
		{"b", "", "none", 0, ""},
		{"b", "", "192.0.2.7", connect.CodeFailedPrecondition, "server b: it is not on another link"},
		{"b", "192.0.2.7", "none", connect.CodeInvalidArgument, "specify exactly one of address"},
		{"l", "", "none", connect.CodeFailedPrecondition, "start it first"},
	} {
		_, err := w.servers.SetServer(t.Context(), &argonv1.SetServerRequest{Name: c.name, Address: c.address, DataAddress: c.data})
		wantError(t, err, c.want, c.says)
	}
	_, err := w.servers.SetServer(t.Context(), &argonv1.SetServerRequest{Name: "a", Address: "192.0.2.7", RemoveLabels: []string{"k"}})
	wantError(t, err, connect.CodeInvalidArgument, "specify exactly one of address")
	_, err = w.servers.DiscoverServers(t.Context(), &argonv1.DiscoverServersRequest{})
	wantError(t, err, connect.CodeInvalidArgument, "another server")
	_, err = w.servers.DiscoverServers(t.Context(), &argonv1.DiscoverServersRequest{Addresses: []string{"192.0.2.7"}})
	wantError(t, err, connect.CodeUnavailable, "no server responded")
}
