package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
)

// recover makes a stopped server the only voter and starts it. It returns the source of the
// recovered catalog.
func (s *testServer) recover(file string) string {
	s.w.t.Helper()
	r, err := recovery.PrepareRecovery(s.w.t.Context(), recovery.RecoverOptions{Dir: s.options.Dir, File: file})
	if err != nil {
		s.w.t.Fatal(err)
	}
	if _, err := r.Execute(s.w.t.Context()); err != nil {
		s.w.t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		s.w.t.Fatal(err)
	}
	s.open()
	s.up()
	return r.Source
}

// volume creates a volume record that must survive recovery.
func (s *testServer) volume(name string) {
	s.w.t.Helper()
	if err := s.member.Store().Volumes.Create(s.w.t.Context(), &catalogv1.Volume{Meta: &argonv1.Meta{Name: name}, SizeBytes: 1 << 20}); err != nil {
		s.w.t.Fatal(err)
	}
}

func (s *testServer) hasVolume(name string) {
	s.w.t.Helper()
	if _, err := s.member.Store().Volumes.ByName(s.w.t.Context(), name); err != nil {
		s.w.t.Error(err)
	}
}

func (s *testServer) rejoin(at *testServer) error {
	s.w.t.Helper()
	_, _, err := recovery.Rejoin(s.w.t.Context(), s.options.Dir, at.options.Address, at.token(time.Hour), "", time.Now())
	return err
}

// TestRejoinWithNetworkAndFirewallRule checks that a server can rejoin a cluster that has a network
// and a firewall rule. Admission requires the server to support both.
func TestRejoinWithNetworkAndFirewallRule(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	w.waitVoters(a, a)
	network := &catalogv1.Network{Meta: &argonv1.Meta{Name: "shop"}, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.7.0.0/16"}}},
	}}
	if err := a.member.Store().Networks.Create(t.Context(), network); err != nil {
		t.Fatal(err)
	}
	rule := &catalogv1.FirewallRule{Meta: &argonv1.Meta{Name: "closed"}, Spec: &argonv1.FirewallRuleSpec{NetworkId: network.GetMeta().GetId()}}
	if err := a.member.Store().Firewall.Create(t.Context(), rule); err != nil {
		t.Fatal(err)
	}
	b.down()
	a.down()
	a.recover("")
	if err := b.rejoin(a); err != nil {
		t.Fatal(err)
	}
}

// A recovery ends a pause of high availability and releases the unfenced workloads of other servers.
func TestRecoverReleasesUnfencedWorkloads(t *testing.T) {
	t.Parallel()
	a := newTestCluster(t).first()
	store := a.member.Store()
	other := &argonv1.Server{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "other"}, Address: "192.0.2.9", Unfenced: true}
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "db"}, Assignment: &catalogv1.Assignment{ServerId: other.GetMeta().GetId(), Unfenced: true}}
	_, err := store.ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.HaPaused = c.GetCreated() })
	if err := errors.Join(err, store.Txn().Create(other).Create(m).Commit(t.Context())); err != nil {
		t.Fatal(err)
	}
	a.down()
	a.recover("")
	store = a.member.Store()
	c, errC := store.Cluster(t.Context())
	other, errS := store.Servers.ByName(t.Context(), "other")
	m, errM := store.Machines.ByName(t.Context(), "db")
	if err := errors.Join(errC, errS, errM); err != nil {
		t.Fatal(err)
	}
	if c.GetHaPaused() != nil || other.GetUnfenced() || m.GetAssignment().GetUnfenced() || m.GetAssignment().GetServerId() != "" {
		t.Errorf("paused = %v, server unfenced = %v, assignment = %v", c.GetHaPaused(), other.GetUnfenced(), m.GetAssignment())
	}
}

// TestRecoverFromOwnEtcd stops two of three voters and recovers the cluster from the third voter's
// etcd data. The two stopped voters then return, and together form a quorum of the old cluster.
// They must still be rejected until they rejoin.
func TestRecoverFromOwnEtcd(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	a.volume("d")
	if _, err := a.appEtcd().Put(t.Context(), "k", "v"); err != nil {
		t.Fatal(err)
	}
	w.waitForAppEtcdMembers(a, a, b, c)
	for _, s := range w.all {
		s.down()
	}
	serial := a.member.creds.Bundle().Identity.Serial
	if from := a.recover(""); from != "this server's own etcd" {
		t.Errorf("recovered from %s", from)
	}
	a.checkWritable()
	a.hasVolume("d")
	w.waitVoters(a, a)
	w.waitForAppEtcdMembers(a, a)
	if list, err := a.member.Store().Servers.List(t.Context()); err != nil || len(list) != 3 {
		t.Errorf("catalog has %d servers, want 3: %v", len(list), err)
	}
	if own, err := a.member.Server(t.Context()); err != nil || own.GetCertificateSerial() == serial {
		t.Errorf("certificate was not replaced: %v", err)
	}

	// Start both lost servers together, so that they form a quorum of the cluster as it was before
	// the recovery.
	for _, s := range []*testServer{b, c} {
		s.open()
		s.serve()
	}
	failed := make(chan error, 2)
	for _, s := range []*testServer{b, c} {
		s.loops.Go(func() { failed <- s.untilSuperseded() })
	}
	for range 2 {
		if err := <-failed; !errors.Is(err, pki.ErrSuperseded) {
			t.Errorf("returning server: %v, want ErrSuperseded", err)
		}
	}
	for _, s := range []*testServer{b, c} {
		s.down()
		if _, err := Open(s.options); !errors.Is(err, pki.ErrSuperseded) {
			t.Errorf("reopen superseded server: %v, want ErrSuperseded", err)
		}
		id := s.member.ID()
		if err := s.rejoin(a); err != nil {
			t.Fatal(err)
		}
		s.open()
		s.up()
		if s.member.ID() != id {
			t.Errorf("server %s rejoined as %s", id, s.member.ID())
		}
		s.hasVolume("d")
	}
	w.waitVoters(a, a, b, c)
	w.waitForAppEtcdMembers(a, a, b, c)
	if res, err := c.appEtcd().Get(t.Context(), "k"); err != nil || len(res.Kvs) != 1 {
		t.Errorf("app data after recovery: %v, %v", res, err)
	}
}

// untilSuperseded runs the daemon's loops until the server detects that its cluster has been
// recovered without it.
func (s *testServer) untilSuperseded() error {
	ctx, cancel := context.WithTimeout(s.ctx, timeout)
	defer cancel()
	if err := s.member.Start(ctx); err != nil {
		return err
	}
	view := catalog.NewView(s.member.Store(), s.options.Log)
	s.loops.Go(func() { _ = view.Run(ctx) })
	s.loops.Go(func() { _ = s.member.Lease.Keep(ctx, s.view, nil, s.renewed) })
	s.loops.Go(func() {
		_ = s.member.Election.Lead(ctx, view, func(ctx context.Context) error {
			return s.member.Discovery.IntroduceToLostServers(ctx, view)
		})
	})
	return s.member.WatchSuccession(ctx)
}

// TestRecoverFromCopy recovers the cluster from the automatic backups on a server that was never a
// voter. The newest of those backups is damaged.
func TestRecoverFromCopy(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	a.volume("d")
	if err := b.member.Backups.TakeBackup(t.Context()); err != nil {
		t.Fatal(err)
	}
	a.volume("later")
	b.clockSkew.Store(int64(time.Minute)) // a backup's name has a resolution of one minute
	if err := b.member.Backups.TakeBackup(t.Context()); err != nil {
		t.Fatal(err)
	}
	a.down()
	b.down()
	all, err := recovery.ListBackups(identity.Dir(b.options.Dir))
	if err != nil || len(all) != 2 {
		t.Fatalf("got %d backups: %v", len(all), err)
	}
	damage(t, all[0].Path)
	if from := b.recover(""); !strings.HasPrefix(from, "this server's automatic backup of ") {
		t.Errorf("recovered from %s", from)
	}
	b.checkWritable()
	b.hasVolume("d")
	w.waitVoters(b, b)
}

func damage(t *testing.T, path string) {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	content[len(content)/2] ^= 1
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (s *testServer) backup(path string) {
	s.w.t.Helper()
	var b bytes.Buffer
	if err := s.member.Backups.Backup(s.w.t.Context(), false, func(p []byte) error { b.Write(p); return nil }); err != nil {
		s.w.t.Fatal(err)
	}
	if err := os.WriteFile(path, b.Bytes(), 0o600); err != nil {
		s.w.t.Fatal(err)
	}
}

// TestRestoreBackup restores a backup on an empty host.
func TestRestoreBackup(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	a.volume("d")
	file := filepath.Join(t.TempDir(), "backup")
	a.backup(file)
	id := a.member.ID()
	a.down()
	fresh := w.server()
	for _, one := range []struct {
		name, address, why string
	}{{"s2", a.options.Address, "replace it with --name s1"}, {"s1", "", "invalid address"}} {
		r, err := recovery.PrepareRecovery(t.Context(), recovery.RecoverOptions{Dir: fresh.options.Dir, File: file, ServerName: one.name, Address: one.address, Ports: fresh.options.Ports})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.Execute(t.Context()); err == nil || !strings.Contains(err.Error(), one.why) {
			t.Errorf("%s at %q: %v", one.name, one.address, err)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
	r, err := recovery.PrepareRecovery(t.Context(), recovery.RecoverOptions{Dir: fresh.options.Dir, File: file, ServerName: "s1", Address: fresh.options.Address, Ports: fresh.options.Ports})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Execute(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	fresh.open()
	fresh.up()
	fresh.checkWritable()
	fresh.hasVolume("d")
	if fresh.member.ID() != id {
		t.Errorf("restored server did not take over the identity of s1")
	}
}

// TestBadBackups checks that incomplete backups and backups of another cluster are rejected, and
// leave the directory unchanged.
func TestBadBackups(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	dir := t.TempDir()
	good := filepath.Join(dir, "good")
	a.backup(good)
	content, err := os.ReadFile(good)
	if err != nil {
		t.Fatal(err)
	}
	a.down()
	other := newTestCluster(t)
	o := other.first()
	o.backup(filepath.Join(dir, "other"))
	for name, b := range map[string][]byte{
		"empty": nil, "cut": content[:len(content)-1], "half": content[:len(content)/2], "head": content[:len(recovery.CopyMagic)+10],
		"longer": append(bytes.Clone(content), 0), "text": []byte("not a backup\n"),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "damaged"), content, 0o600); err != nil {
		t.Fatal(err)
	}
	damage(t, filepath.Join(dir, "damaged"))
	before := listing(t, a.options.Dir)
	for _, name := range []string{"empty", "cut", "half", "head", "longer", "text", "damaged", "other", "absent"} {
		if _, err := recovery.PrepareRecovery(t.Context(), recovery.RecoverOptions{Dir: a.options.Dir, File: filepath.Join(dir, name)}); err == nil {
			t.Errorf("%s: accepted as a backup of this cluster", name)
		} else if !strings.Contains(err.Error(), filepath.Join(dir, name)) {
			t.Errorf("%s: error does not name the file: %v", name, err)
		}
	}
	if after := listing(t, a.options.Dir); after != before {
		t.Errorf("the directory has changed:\n%s\nwas\n%s", after, before)
	}
	a.open()
	a.up()
	a.checkWritable()
}

func listing(t *testing.T, dir string) string {
	t.Helper()
	var all []string
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		all = append(all, path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(all, "\n")
}

// A server can rejoin with a certificate from a CA that is newer than the backup, but only once, and only its own cluster.
func TestRejoinAfterSecondRestore(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, stranger := w.first(), w.join(), newTestCluster(t).first()
	w.waitVoters(a, a)
	b.down()
	stranger.down()
	backup := filepath.Join(t.TempDir(), "backup")
	a.backup(backup)
	twin := testServer{w: w}
	for round := range 2 {
		twin.options.Dir = t.TempDir()
		if err := os.CopyFS(twin.options.Dir, os.DirFS(b.options.Dir)); err != nil {
			t.Fatal(err)
		}
		a.down()
		if a.recover(backup); round > 0 {
			restricted := a.token(time.Hour, record.RoleStore)
			_, _, err := recovery.Rejoin(t.Context(), b.options.Dir, a.options.Address, restricted, "", time.Now())
			if !strings.Contains(fmt.Sprint(err), "must allow the vote role") {
				t.Errorf("rejoin with a restricted token: %v", err)
			}
		}
		if err := b.rejoin(a); err != nil {
			t.Fatal(err)
		}
		for s, want := range map[*testServer]string{&twin: "already rejoined", stranger: "not a member"} {
			if err := s.rejoin(a); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}
