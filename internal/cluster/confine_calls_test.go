package cluster

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
)

const compute, storage, vote = argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_STORE, argonv1.Role_ROLE_VOTE

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// leaseOf waits until a server has a lease, and returns it.
func (s *testServer) leaseOf(serverID string) (id clientv3.LeaseID) {
	s.w.t.Helper()
	s.w.until("a lease", func() (err error) {
		if id, err = s.member.Store().LeaseID(s.w.t.Context(), serverID); err == nil && id == clientv3.NoLease {
			return errNotYet
		}
		return err
	})
	return id
}

func renewOnce(ctx context.Context, open func(context.Context) (etcdserverpb.Lease_LeaseKeepAliveClient, error), ids ...clientv3.LeaseID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := open(ctx)
	for _, id := range ids {
		if err == nil {
			_ = stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}) // If Send fails, Recv returns the cause.
			_, err = stream.Recv()
		}
	}
	return err
}

// TestCompromisedServer uses a confined server's credentials as an intruder would.
func TestCompromisedServer(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.server()
	ctx, voter := t.Context(), a.member.Store()
	_, err := voter.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.Settings.Lease = durationpb.New(time.Minute) })
	mustSucceed(t, err)
	mustSucceed(t, b.joinWith(a.token(time.Hour), "s2", compute, storage))
	b.up()
	b.settle()
	me, direct, store := b.member.ID(), b.member.Client(), b.member.Store()
	typed := confined.NewClient(direct.ActiveConnection())
	own, foreign := a.leaseOf(me), a.leaseOf(a.member.ID())

	t.Run("etcd is closed", func(t *testing.T) {
		usage := "/argon/state/usage/" + me
		keepAlive := func(ctx context.Context) (etcdserverpb.Lease_LeaseKeepAliveClient, error) {
			return etcdserverpb.NewLeaseClient(direct.ActiveConnection()).LeaseKeepAlive(ctx)
		}
		for name, try := range map[string]func() error{
			"read": func() error { _, err := direct.Get(ctx, "/argon/state/", clientv3.WithPrefix()); return err },
			"put":  func() error { _, err := direct.Put(ctx, usage, "\xff\xff\xff"); return err },
			"txn": func() error {
				_, err := direct.Txn(ctx).Then(clientv3.OpPut(usage, "", clientv3.WithLease(own))).Commit()
				return err
			},
			"delete":     func() error { _, err := direct.Delete(ctx, usage); return err },
			"grant":      func() error { _, err := direct.Grant(ctx, 60); return err },
			"keep alive": func() error { return renewOnce(ctx, keepAlive, foreign) },
			"watch":      func() error { res := <-direct.Watch(ctx, usage, clientv3.WithCreatedNotify()); return res.Err() },
		} {
			if err := try(); !errors.Is(err, etcd.ErrConfined) {
				t.Errorf("%s: got %v, want %v", name, err, etcd.ErrConfined)
			}
		}
	})

	t.Run("leases are bound to the caller", func(t *testing.T) {
		mustSucceed(t, renewOnce(ctx, typed.RenewLease, own, own))
		for _, ids := range [][]clientv3.LeaseID{{foreign}, {own, foreign}} {
			if err := renewOnce(ctx, typed.RenewLease, ids...); !errors.Is(rpctypes.Error(err), rpctypes.ErrLeaseNotFound) {
				t.Errorf("renewing %v: got %v, want %v", ids, err, rpctypes.ErrLeaseNotFound)
			}
		}
		for _, l := range []*argonv1.Lease{{ServerId: a.member.ID(), Ttl: durationpb.New(time.Minute)}, {ServerId: me, Ttl: durationpb.New(time.Hour)}} {
			if _, err := typed.GrantLease(ctx, l); status.Code(err) != codes.PermissionDenied {
				t.Errorf("granting %v: got %v, want a refusal", l, err)
			}
		}
	})

	t.Run("reports are bound to the caller", func(t *testing.T) {
		v := &catalogv1.Volume{Meta: &argonv1.Meta{Name: "v"}, Attachment: &argonv1.Attachment{ServerId: a.member.ID()}}
		first := &argonv1.Event{Kind: "volume", Reason: "first", ServerId: a.member.ID()}
		mustSucceed(t, errors.Join(voter.Volumes.Create(ctx, v), voter.Events.Append(ctx, first), store.PutUsage(ctx, &argonv1.Usage{ServerId: me})))
		for name, err := range map[string]error{
			"foreign usage":         store.PutUsage(ctx, &argonv1.Usage{ServerId: a.member.ID()}),
			"usage of 1,000 disks":  store.PutUsage(ctx, &argonv1.Usage{ServerId: me, Disks: slices.Repeat([]*argonv1.DiskUsage{{}}, 1000)}),
			"foreign volume status": store.PutVolumeStatus(ctx, &argonv1.PrimaryStatus{VolumeId: v.GetMeta().GetId()}),
			"foreign server event":  store.Events.Append(ctx, &argonv1.Event{Kind: "server", SubjectId: a.member.ID()}),
			"audit event":           store.Events.Append(ctx, &argonv1.Event{Kind: record.AuditKind}),
			"deletion":              store.Volumes.Delete(ctx, v),
		} {
			if err == nil {
				t.Errorf("%s was accepted", name)
			}
		}
		mustSucceed(t, store.Events.Append(ctx, &argonv1.Event{Id: first.GetId(), Kind: "volume", Reason: "forged", ServerId: a.member.ID()}))
		all, err := voter.Events.List(ctx, 0, catalog.EventFilter{Kind: "volume"})
		if err != nil || len(all) != 2 || all[0].GetReason() != "first" || all[1].GetServerId() != me {
			t.Errorf("the events are %v, %v", all, err)
		}
		if visible, err := store.Events.List(ctx, 0, catalog.EventFilter{Kind: "volume"}); err != nil || len(visible) != 1 {
			t.Errorf("the server sees the events %v, %v; want only its own", visible, err)
		}
		retried := &argonv1.Event{Kind: "image", ServerId: me}
		mustSucceed(t, errors.Join(store.Events.Append(ctx, retried), store.Events.Append(ctx, retried)))
		if all, err := voter.Events.List(ctx, 0, catalog.EventFilter{Kind: "image"}); err != nil || len(all) != 1 {
			t.Errorf("a retry left the events %v, %v; want one", all, err)
		}
	})

	t.Run("other workloads stay private", func(t *testing.T) {
		const private = "hunter2"
		create := func(name, serverID string) *catalogv1.Machine {
			m := &catalogv1.Machine{
				Meta: &argonv1.Meta{Name: name}, Assignment: &catalogv1.Assignment{ServerId: serverID}, Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
				Spec: &argonv1.MachineSpec{
					CloudInit: &argonv1.CloudInit{UserData: []byte(private + name)}, Container: &argonv1.Container{Environment: []string{private}},
				},
			}
			mustSucceed(t, voter.Machines.Create(ctx, m))
			stored, err := voter.Machines.Get(ctx, m.GetMeta().GetId())
			mustSucceed(t, err)
			return stored
		}
		mine, theirs := create("mine", me), create("theirs", a.member.ID())
		mustSucceed(t, voter.Secrets.Create(ctx, &catalogv1.Secret{Meta: &argonv1.Meta{Name: "s"}, Values: []*argonv1.SecretValue{{Ciphertext: []byte(private)}}}))
		if m, err := store.WithCloudInit(ctx, mine); err != nil || string(m.GetSpec().GetCloudInit().GetUserData()) != private+"mine" {
			t.Errorf("its own machine is %v, %v", m, err)
		}
		if m, err := store.Machines.Get(ctx, theirs.GetMeta().GetId()); err != nil || strings.Contains(m.String(), private) {
			t.Errorf("another server's machine is %v, %v", m, err)
		}
		for _, m := range []*catalogv1.Machine{mine, theirs} {
			if _, err := typed.CloudInit(ctx, m.GetMeta().GetId(), theirs.GetSpec().GetCloudInit().GetContentId()); status.Code(err) != codes.PermissionDenied {
				t.Errorf("foreign user data by way of machine %s: got %v, want a refusal", m.GetMeta().GetName(), err)
			}
		}
		mustSucceed(t, b.member.Backups.TakeBackup(ctx))
		copies, err := recovery.ListBackups(b.member.dir)
		mustSucceed(t, err)
		if raw, err := os.ReadFile(copies[0].Path); err != nil || bytes.Contains(raw, []byte(private)) {
			t.Errorf("its copy of the catalog has private data, or cannot be read: %v", err)
		}
		st, _, err := recovery.ReadCopy(copies[0].Path)
		mustSucceed(t, err)
		if m := st.Machines.Get(theirs.GetMeta().GetId()); m == nil || record.ToRun(m) {
			t.Errorf("the copy has %v, want the machine stopped", m)
		}
	})

	t.Run("it cannot pose as a voter", func(t *testing.T) {
		c := w.server()
		_, err := c.member.Join(ctx, &argonv1.JoinRequest{Address: b.options.Address, Token: a.token(time.Hour), ServerName: "s3"})
		if !errors.Is(err, pki.ErrPeerConfined) {
			t.Errorf("joining through it: got %v, want %v", err, pki.ErrPeerConfined)
		}
		ln, err := tls.Listen("tcp", net.JoinHostPort(b.options.Address, "7443"), b.member.ServerTLS(tls.NoClientCert, "h2"))
		mustSucceed(t, err)
		var serving sync.WaitGroup
		defer serving.Wait()
		defer ln.Close()
		handshake := make(chan error, 1)
		serving.Go(func() {
			conn, err := ln.Accept()
			if err == nil {
				defer conn.Close()
				err = conn.(*tls.Conn).HandshakeContext(ctx)
			}
			handshake <- err
		})
		cli, err := etcd.NewClient(a.member.creds, []string{identity.URL(b.options.Address, 7443)}, nil, nil)
		mustSucceed(t, err)
		defer cli.Close()
		if <-handshake == nil {
			t.Error("a voter's etcd client accepted it as etcd")
		}
	})
}

// TestDemotedServer checks that a server that loses the vote role also loses direct access to etcd,
// even on a connection that it opened earlier.
func TestDemotedServer(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	ctx, direct := t.Context(), b.member.Client()
	watch := direct.Watch(ctx, "news", clientv3.WithCreatedNotify())
	<-watch
	_, err := a.member.Store().Servers.Update(ctx, b.member.ID(), func(s *argonv1.Server) error { record.SetRole(s, record.RoleVote, false); return nil })
	mustSucceed(t, errors.Join(err, a.view.Sync(ctx)))
	_, err = a.member.Client().Put(ctx, "news", "not for it")
	mustSucceed(t, err)
	if res := <-watch; len(res.Events) > 0 {
		t.Error("its watch survived")
	}
	if _, err := b.member.Store().GetSecret(ctx, pki.CAKeySecret); !errors.Is(err, etcd.ErrConfined) {
		t.Errorf("reading the CA key: got %v, want %v", err, etcd.ErrConfined)
	}
	b.checkWritable()
	w.until("a confined certificate", func() error {
		if !pki.IsConfined(b.member.creds.Bundle().Certificate.Leaf) {
			return errNotYet
		}
		return nil
	})
	a.leaseOf(b.member.ID())
}

func TestCertificateNamesAreFixed(t *testing.T) {
	ca, err := pki.NewCA("c", time.Now())
	mustSucceed(t, err)
	_, request, err := pki.NewRequest()
	mustSucceed(t, err)
	for _, text := range []string{pki.ServerHostname, "SERVER.argon.internal", "*.argon.internal", "192.0.2.1"} {
		for neverVotes, want := range map[bool]string{false: pki.ServerHostname, true: pki.ConfinedHostname} {
			s := &argonv1.Server{Meta: &argonv1.Meta{Id: "id", Name: text}, Roles: record.AllRoles(), Address: text}
			record.SetRole(s, record.RoleVote, !neverVotes)
			cert, err := ca.IssueServer(request, s, "", time.Now())
			mustSucceed(t, err)
			if !slices.Equal(cert.DNSNames, []string{want}) || neverVotes && len(cert.IPAddresses) > 0 {
				t.Errorf("name and address %q: the certificate is for %q and %v, want only %s", text, cert.DNSNames, cert.IPAddresses, want)
			}
		}
	}
}

func TestTokenRoles(t *testing.T) {
	t.Parallel()
	a := newTestCluster(t).first()
	_, request, err := pki.NewRequest()
	mustSucceed(t, err)
	type roles = []argonv1.Role
	for i, tt := range []struct {
		name         string
		token, asked roles
		change       func(*argonv1.Server)
		want         roles // nil if the server is refused
	}{
		{name: "the token's roles by default", token: roles{compute, storage}, want: roles{compute, storage}},
		{name: "fewer roles", token: roles{compute, storage}, asked: roles{storage}, want: roles{storage}},
		{name: "a token without roles", asked: roles{compute, vote}, want: roles{compute, vote}},
		{name: "the vote role", token: roles{compute, storage}, asked: roles{compute, vote}},
		{name: "the vote role in the record only", token: roles{compute}, asked: roles{compute}, change: func(s *argonv1.Server) { record.SetRole(s, record.RoleVote, true) }},
		{name: "an empty list in the record", token: roles{compute, vote}, change: func(s *argonv1.Server) { s.Roles = nil }},
		{name: "an empty list and a token without roles", change: func(s *argonv1.Server) { s.Roles = nil }, want: roles{}},
		{name: "unknown and duplicate roles", token: roles{compute}, change: func(s *argonv1.Server) { s.Roles = roles{0, vote, 99, compute, vote, compute} }, want: roles{compute}},
		{name: "a witness that lists all roles", token: roles{compute}, change: func(s *argonv1.Server) { s.Witness, s.Roles = true, roles{compute, storage, vote} }},
		{name: "a witness", token: roles{compute}, change: func(s *argonv1.Server) { s.Witness = true }},
		{name: "a reserved address", token: roles{compute}, change: func(s *argonv1.Server) { s.Address = pki.ServerHostname }},
		{name: "its own labels", token: roles{compute}, change: func(s *argonv1.Server) { s.Meta.Labels = map[string]string{"pci": "yes"} }},
	} {
		token, _, err := a.member.Admission.CreateToken(t.Context(), 1, time.Hour, tt.token...)
		mustSucceed(t, err)
		name := "s" + string(rune('a'+i))
		s := a.member.newServer(name+".invalid", name, "", false)
		if len(tt.asked) > 0 {
			record.SetRoles(s, tt.asked)
		}
		if tt.change != nil {
			tt.change(s)
		}
		res, err := a.member.Admission.Admit(t.Context(), &argonv1.AdmitRequest{Token: token, CertificateRequest: request, Server: s, Roles: tt.asked})
		if (err != nil) != (tt.want == nil) {
			t.Errorf("%s: got %v, want roles %v", tt.name, err, tt.want)
		}
		if err != nil {
			continue
		}
		cert, err := pki.ParseCertificate([]byte(res.GetCertificatePem()))
		mustSucceed(t, err)
		if got := record.Roles(res.GetServer()); !slices.Equal(got, tt.want) || pki.IsConfined(cert) == slices.Contains(tt.want, vote) {
			t.Errorf("%s: got roles %v and names %q, want roles %v", tt.name, got, cert.DNSNames, tt.want)
		}
	}
}
