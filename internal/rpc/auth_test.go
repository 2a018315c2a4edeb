package rpc

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestAuthorize(t *testing.T) {
	w := newFixture(t)
	admin, nobody := resource.Caller{Kind: resource.Admin}, resource.Caller{}
	w.addClient("7", "alice")
	w.addClient("8", "prometheus")
	client := resource.Caller{Kind: resource.Client, ID: "alice", Serial: "7"}
	server := resource.Caller{Kind: resource.Server, ID: "B", Serial: "1"}
	monitor := resource.Caller{Kind: resource.Monitor, ID: "prometheus", Serial: "8"}
	removed, replaced := resource.Caller{Kind: resource.Server, ID: "Z", Serial: "1"}, resource.Caller{Kind: resource.Server, ID: "B", Serial: "2"}
	api := New(w.local, slog.New(slog.DiscardHandler))
	for _, c := range []struct {
		procedure string
		caller    resource.Caller
		want      connect.Code
	}{
		{argonv1connect.ClusterServiceInitProcedure, admin, 0},
		{argonv1connect.ClusterServiceInitProcedure, client, connect.CodePermissionDenied},
		{argonv1connect.ClusterServiceJoinProcedure, server, connect.CodePermissionDenied},
		{argonv1connect.ClusterServiceJoinProcedure, nobody, connect.CodePermissionDenied},
		{argonv1connect.ClusterServiceAdmitProcedure, nobody, 0},
		{argonv1connect.ClusterServiceRenewCertificateProcedure, nobody, 0},
		{argonv1connect.ClusterServiceStatusProcedure, nobody, connect.CodeUnauthenticated},
		{argonv1connect.ClusterServiceStatusProcedure, client, 0},
		{argonv1connect.ClusterServiceStatusProcedure, monitor, connect.CodePermissionDenied},
		{argonv1connect.ClusterServiceInitProcedure, monitor, connect.CodePermissionDenied},
		{argonv1connect.ServerServiceDiscoverServersProcedure, monitor, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceIntroduceProcedure, monitor, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceFetchImageProcedure, monitor, connect.CodePermissionDenied},
		{argonv1connect.MachineServiceConsoleProcedure, monitor, connect.CodePermissionDenied},
		{metricsPath, monitor, 0},
		{metricsPath, client, 0},
		{metricsPath, server, 0},
		{metricsPath, removed, connect.CodePermissionDenied},
		{metricsPath, nobody, connect.CodeUnauthenticated},
		{argonv1connect.MachineServiceConsoleProcedure, server, 0},
		{argonv1connect.MachineServiceConsoleProcedure, removed, connect.CodePermissionDenied},
		{argonv1connect.MachineServiceConsoleProcedure, replaced, connect.CodePermissionDenied},
		{argonv1connect.ServerServiceDiscoverServersProcedure, admin, 0},
		{argonv1connect.ServerServiceDiscoverServersProcedure, client, connect.CodePermissionDenied},
		{argonv1connect.ServerServiceDiscoverServersProcedure, server, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceIntroduceProcedure, server, 0},
		{peerv1connect.PeerServiceIntroduceProcedure, removed, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceIntroduceProcedure, replaced, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceIntroduceProcedure, admin, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceIntroduceProcedure, client, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceIntroduceProcedure, nobody, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceFetchImageProcedure, server, 0},
		{peerv1connect.PeerServiceFetchImageProcedure, client, connect.CodePermissionDenied},
		{peerv1connect.PeerServiceFetchImageProcedure, nobody, connect.CodeUnauthenticated},
	} {
		ctx := resource.WithCaller(t.Context(), c.caller)
		wantError(t, api.authorize(ctx, c.procedure), c.want, "")
	}
}

// Servers that are waiting for quorum can still call the Introduce RPC, with which they exchange
// their addresses. They may need this RPC to find each other.
func TestIntroductionsNeedNoCatalog(t *testing.T) {
	api := New(&fakeLocal{}, slog.New(slog.DiscardHandler))
	for _, c := range []struct {
		caller resource.Caller
		want   connect.Code
	}{{resource.Caller{Kind: resource.Server, ID: "B", Serial: "1"}, 0}, {resource.Caller{Kind: resource.Client, ID: "alice"}, connect.CodePermissionDenied}} {
		ctx := resource.WithCaller(t.Context(), c.caller)
		wantError(t, api.authorize(ctx, peerv1connect.PeerServiceIntroduceProcedure), c.want, "")
	}
}

// A call from a server that has just joined is authorized even if the cached catalog view is stale.
func TestNewServerMayCall(t *testing.T) {
	w := newFixture(t)
	late := *w.env
	late.View = catalog.NewView(w.store, w.env.Log)
	follow := func() (end func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var following sync.WaitGroup
		following.Go(func() { _ = late.View.Run(ctx) })
		return func() { cancel(); following.Wait() }
	}
	end := follow()
	w.must(late.View.Sync(t.Context()))
	end()
	w.addServer("c")
	api := New(&fakeLocal{env: &late}, w.env.Log)
	defer follow()()
	ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Server, ID: "C", Serial: "1"})
	wantError(t, api.authorize(ctx, argonv1connect.MachineServiceConsoleProcedure), 0, "")
}

// anonymousServer serves the API to callers without a certificate.
func (w *fixture) anonymousServer() *httptest.Server {
	s := httptest.NewUnstartedServer(ForTLS(New(w.local, slog.New(slog.DiscardHandler)).Handler(), func(tls.ConnectionState) (resource.Caller, error) {
		return resource.Caller{}, errors.New("no certificate was sent")
	}))
	s.EnableHTTP2 = true
	s.StartTLS()
	w.t.Cleanup(s.Close)
	return s
}

// procedures returns every procedure with the content type needed to call it.
func procedures() map[string]string {
	all := map[string]string{}
	add := func(file protoreflect.FileDescriptor) bool {
		services := file.Services()
		for i := range services.Len() {
			methods := services.Get(i).Methods()
			for k := range methods.Len() {
				all["/"+string(services.Get(i).FullName())+"/"+string(methods.Get(k).Name())] = contentType(methods.Get(k))
			}
		}
		return true
	}
	protoregistry.GlobalFiles.RangeFilesByPackage("argon.v1", add)
	protoregistry.GlobalFiles.RangeFilesByPackage("argon.peer.v1", add)
	return all
}

func contentType(m protoreflect.MethodDescriptor) string {
	if m.IsStreamingClient() || m.IsStreamingServer() {
		return "application/connect+json"
	}
	return "application/json"
}

// A caller without a certificate can call only the procedures whose request contains a credential,
// such as a join token. Other calls are rejected without waiting for the request body.
func TestAnonymousCallers(t *testing.T) {
	w := newFixture(t)
	s := w.anonymousServer()
	all := procedures()
	if all[argonv1connect.MachineServiceConsoleProcedure] == "" || len(all) < 40 {
		t.Fatalf("found only %d procedures", len(all))
	}
	all["/nothing"] = ""
	for procedure, contentType := range all {
		if allowsAnonymous(procedure) { // testdata/roles.txt lists these.
			continue
		}
		never, end := io.Pipe()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.URL+procedure, never)
		w.must(err)
		req.Header.Set("Content-Type", contentType)
		res, err := s.Client().Do(req)
		if err != nil {
			t.Errorf("%s: %v", procedure, err)
			continue
		}
		body, err := io.ReadAll(res.Body)
		if res.StatusCode != http.StatusUnauthorized && !bytes.Contains(body, []byte(`"code":"unauthenticated"`)) {
			t.Errorf("%s: %s, %q, %v", procedure, res.Status, body, err)
		}
		_, _ = res.Body.Close(), end.Close()
	}
}

// A request to join the cluster from a caller without a certificate is limited in size.
func TestAdmissionIsBounded(t *testing.T) {
	w := newFixture(t)
	s := w.anonymousServer()
	cluster := argonv1connect.NewClusterServiceClient(s.Client(), s.URL)
	server := &argonv1.Server{Meta: &argonv1.Meta{Name: "c"}, Roles: record.AllRoles()}
	_, err := call(t, cluster.Admit, &argonv1.AdmitRequest{Server: server})
	wantError(t, err, 0, "")
	_, err = call(t, cluster.Admit, &argonv1.AdmitRequest{Server: server, Token: strings.Repeat("x", maxAdmission)})
	wantCode(t, err, connect.CodeResourceExhausted, "")
	machines := argonv1connect.NewMachineServiceClient(s.Client(), s.URL)
	_, err = call(t, argonv1connect.NewResourceServiceClient(s.Client(), s.URL).ListResources, &argonv1.ListResourcesRequest{Kind: "machine"})
	wantError(t, err, connect.CodeUnauthenticated, "[LOG_IN session]")
	console := opened(machines.Console(t.Context()))
	_ = console.Send(&argonv1.ConsoleRequest{Name: "m"})
	_, err = console.Receive()
	wantError(t, err, connect.CodeUnauthenticated, "[LOG_IN session]")
}
