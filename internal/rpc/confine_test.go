package rpc

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

var (
	serverB = resource.Caller{Kind: resource.Server, ID: "B", Serial: "1"}
	// adminViaB is the caller identity that server B reports when it forwards a call from its admin
	// socket.
	adminViaB = resource.Caller{Kind: resource.Admin, By: &serverB}
)

// as returns clients whose calls come from c.
func (w *fixture) as(c resource.Caller) *fixture {
	other := &fixture{t: w.t}
	other.serve(asServer(New(w.local, w.env.Log).Handler(), c))
	return other
}

func (w *fixture) changeServer(id string, change func(*argonv1.Server)) {
	w.t.Helper()
	_, err := w.store.Servers.Update(w.t.Context(), id, func(s *argonv1.Server) error { change(s); return nil })
	w.must(err)
	w.must(w.view.Sync(w.t.Context()))
}

func neverVotes(s *argonv1.Server) { record.SetRole(s, record.RoleVote, false) }

// confinedFixture returns a fixture with voter A and confined server B. Each server has one volume,
// and one machine that uses an image and a secret. Server A's objects are all named "a", and server
// B's objects are all named "b".
func confinedFixture(t *testing.T) *fixture {
	w := newFixture(t)
	withKeys(w)
	for _, name := range []string{"a", "b"} {
		id := strings.ToUpper(name)
		_, err := w.setSecret(name, "value of "+name)
		w.must(err)
		w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: "I" + id, Name: name}, Copies: []*argonv1.ImageCopy{{ServerId: "C"}}}))
		w.must(w.store.Volumes.Create(t.Context(), &catalogv1.Volume{Meta: &argonv1.Meta{Id: "V" + id, Name: name}, Replicas: []*argonv1.Replica{{Id: 1, ServerId: id}}}))
		w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: "M" + id, Name: name}, Assignment: &catalogv1.Assignment{ServerId: id},
			Spec: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "I" + id, Secrets: []*argonv1.SecretRef{{Name: name, Version: 1}}}},
		}))
	}
	w.changeServer("A", func(s *argonv1.Server) { s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER })
	w.changeServer("B", neverVotes)
	return w
}

// The test lists the RPCs that confined servers may call, so that allowing another one requires a
// deliberate change here as well.
func TestConfinedServerProcedures(t *testing.T) {
	w := confinedFixture(t)
	api := New(w.local, w.env.Log)
	allowed := []string{"Admit", "RenewCertificate", "Status", "ListServers", "GetServer", "ListResources", "GetResource"}
	denied := []string{"FetchSecretKey", "CheckXenBoot", "GetNicCounters", "GetHostResources", "ReadAccessLog", "ListReplicas", "RekeyDisk"}
	all := procedures()
	all[metricsPath] = ""
	for procedure := range all {
		name := path.Base(procedure)
		wantForwarded := slices.Contains(allowed, name)
		if err := api.authorize(resource.WithCaller(t.Context(), adminViaB), procedure); (err == nil) != wantForwarded {
			t.Errorf("%s forwarded by a confined server: error %v, want allowed = %v", name, err, wantForwarded)
		}
		if permissionOf(procedure).GetAudience() == argonv1.Audience_AUDIENCE_SERVERS && !slices.Contains(denied, name) {
			continue
		}
		want := wantForwarded || name == "BackupCluster" || allowsAnonymous(procedure)
		if err := api.authorize(resource.WithCaller(t.Context(), serverB), procedure); (err == nil) != want {
			t.Errorf("%s called by a confined server: error %v, want allowed = %v", name, err, want)
		}
	}
}

func TestConfinedServerSeesOnlyItsObjects(t *testing.T) {
	w := confinedFixture(t)
	for _, caller := range []resource.Caller{serverB, adminViaB} {
		b := w.as(caller)
		for name, want := range map[string]connect.Code{"b": 0, "a": connect.CodePermissionDenied, "missing": connect.CodePermissionDenied} {
			_, err := client.Get[*argonv1.Machine](t.Context(), b.client, name)
			wantError(t, err, want, "")
			_, err = client.Get[*argonv1.Volume](t.Context(), b.client, name)
			wantError(t, err, want, "")
		}
		machines, err := client.List[*argonv1.Machine](t.Context(), b.client, "", nil)
		w.must(err)
		if got := machines; len(got) != 1 || got[0].GetMeta().GetName() != "b" {
			t.Errorf("machines = %v, want only b", got)
		}
		volumes, err := client.List[*argonv1.Volume](t.Context(), b.client, "", nil)
		w.must(err)
		if got := volumes; len(got) != 1 || got[0].GetMeta().GetName() != "b" {
			t.Errorf("volumes = %v, want only b", got)
		}
		status, err := call(t, b.cluster.Status, &argonv1.StatusRequest{})
		w.must(err)
		if got := status.GetWarnings(); len(got) != 1 || !strings.Contains(got[0], "hidden") {
			t.Errorf("warnings = %q, want only their number", got)
		}
	}
}

func TestConfinedServerGetsOnlyItsSecrets(t *testing.T) {
	w := confinedFixture(t)
	_, err := w.setSecret("b", "next value")
	w.must(err)
	b := w.as(serverB)
	for _, tt := range []struct {
		machine, secret string
		version         uint32
		want            string // empty: denied
	}{
		{"MB", "b", 1, "value of b"},
		{"MB", "b", 2, ""},
		{"MB", "b", 0, ""},
		{"MB", "a", 1, ""},
		{"MA", "a", 1, ""},
		{"", "a", 1, ""},
	} {
		res, err := call(t, b.peer.FetchSecretValue, &peerv1.FetchSecretValueRequest{MachineId: tt.machine, Name: tt.secret, Version: tt.version})
		if string(res.GetValue()) != tt.want || tt.want == "" && connect.CodeOf(err) != connect.CodePermissionDenied {
			t.Errorf("%+v: got %q, %v", tt, res.GetValue(), err)
		}
	}
}

// partialViewServer adds server C and returns a fixture for its API. Server C holds only the
// catalog records that are relevant to it.
func (w *fixture) partialViewServer() *fixture {
	w.addServer("c")
	voter := httptest.NewUnstartedServer(asServer(New(w.local, w.env.Log).Handler(), resource.Caller{Kind: resource.Server, ID: "C", Serial: "1"}))
	voter.EnableHTTP2 = true
	voter.StartTLS()
	view := catalog.NewView(w.store, slog.New(slog.DiscardHandler)).From(catalog.Source{
		ServerID: "C", Whole: func(*catalog.State) bool { return false },
		Follow: func(ctx context.Context, _ *argonv1.Server) (catalog.Stream, error) {
			return peerv1connect.NewCatalogServiceClient(voter.Client(), voter.URL).FollowCatalog(ctx)
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = view.Run(ctx) })
	w.t.Cleanup(func() {
		cancel()
		_ = voter.Listener.Close()
		voter.CloseClientConnections() // Close alone waits for the view's stream
		voter.Close()
		running.Wait()
	})
	w.must(view.Sync(w.t.Context()))
	env := *w.env
	env.ServerID, env.View = "C", view
	c := &fixture{t: w.t, env: &env, local: &fakeLocal{env: &env}}
	c.setPeers(onePeer{"A", voter})
	return c
}

func TestConfinedServerFetchesOnlyItsImages(t *testing.T) {
	w := confinedFixture(t)
	w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: "COPY", Name: "copy"}, Copies: []*argonv1.ImageCopy{{ServerId: "C"}, {ServerId: "B"}}}))
	for name, source := range map[string]*fixture{"voter": w, "partial view": w.partialViewServer()} {
		// The images have no files, so an authorized fetch fails with NotFound.
		for id, want := range map[string]connect.Code{"IB": connect.CodeNotFound, "COPY": connect.CodeNotFound, "IA": connect.CodePermissionDenied} {
			stream, err := source.as(serverB).peer.FetchImage(t.Context(), &peerv1.FetchImageRequest{Id: id})
			w.must(err)
			if stream.Receive() || connect.CodeOf(stream.Err()) != want {
				t.Errorf("fetch %s from %s: %v, want %v", id, name, stream.Err(), want)
			}
			w.must(stream.Close())
		}
	}
}

func TestStreamsEndWithTheServersRights(t *testing.T) {
	remove := func(w *fixture) { w.must(w.store.Servers.Delete(w.t.Context(), w.view.State().Servers.Get("B"))) }
	for _, tt := range []struct {
		name   string
		caller resource.Caller
		revoke func(*fixture)
	}{
		{"removed", serverB, remove},
		{"forwarder removed", adminViaB, remove},
		{"confined", serverB, func(w *fixture) { w.changeServer("B", neverVotes) }},
		{"certificate replaced", serverB, func(w *fixture) { w.changeServer("B", func(s *argonv1.Server) { s.CertificateSerial = "2" }) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}}))
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			defer time.AfterFunc(20*time.Second, cancel).Stop() // detects hangs
			stream, err := w.as(tt.caller).client.Resources.WatchResources(ctx, &argonv1.WatchResourcesRequest{Kind: "machine", Name: "web"})
			w.must(err)
			defer stream.Close()
			if !stream.Receive() {
				t.Fatal(stream.Err())
			}
			tt.revoke(w)
			for stream.Receive() {
			}
			if ctx.Err() != nil {
				t.Error("the stream stayed open")
			}
		})
	}
}

func TestRemovedServerIsDisconnected(t *testing.T) {
	w := newFixture(t)
	s := httptest.NewUnstartedServer(asServer(New(w.local, w.env.Log).Handler(), resource.Caller{Kind: resource.Server, ID: "REMOVED", Serial: "1"}))
	closed := make(chan struct{}, 1)
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			closed <- struct{}{}
		}
	}
	s.EnableHTTP2 = true
	s.StartTLS()
	defer s.Close()
	_, err := call(t, argonv1connect.NewClusterServiceClient(s.Client(), s.URL).Status, &argonv1.StatusRequest{})
	wantError(t, err, connect.CodePermissionDenied, "not part of this cluster")
	select {
	case <-closed:
	case <-time.After(20 * time.Second): // detects hangs
		t.Error("the connection stayed open")
	}
}

// When a confined server forwards a call, the original caller's identity cannot be verified, so
// that identity must not be recorded in the catalog.
func TestConfinedServerCannotForgeRecordsByForwarding(t *testing.T) {
	w := confinedFixture(t)
	before := w.view.State().Revision
	forged := w.as(resource.Caller{Kind: resource.Client, ID: "eve", Serial: "invented", By: &serverB})
	_, err := call(t, forged.cluster.Admit, &argonv1.AdmitRequest{Server: &argonv1.Server{Meta: &argonv1.Meta{Name: "c"}, Roles: record.AllRoles()}})
	w.must(err)
	w.must(w.view.Sync(t.Context()))
	if w.view.State().Clients.Has("invented") {
		t.Error("the invented client was recorded")
	}
	if after := w.view.State().Revision; after != before {
		t.Errorf("the call changed the catalog from revision %d to %d", before, after)
	}
}

func TestConfinedServerReadsOnlyMachinesAndVolumes(t *testing.T) {
	w := confinedFixture(t)
	api, server := New(w.local, w.env.Log), *adminViaB.By
	for _, caller := range []resource.Caller{server, adminViaB} {
		for _, kind := range schema.Kinds() {
			ctx, req := resource.WithCaller(t.Context(), caller), &argonv1.ListResourcesRequest{Kind: kind}
			err := api.authorizeRequest(ctx, argonv1connect.ResourceServiceListResourcesProcedure, req)
			if allowed := kind == "machine" || kind == "volume"; allowed != (err == nil) {
				t.Errorf("%s: got %v, want allowed = %v", kind, err, allowed)
			}
		}
	}
}
