package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

// RecoverOptions specifies the data directory in which to rebuild a cluster, and the source of its
// records.
type RecoverOptions struct {
	// Dir is the data directory of a stopped server. The caller must hold its lock.
	Dir string
	// File is the path of the catalog backup to restore. If it is empty, the newest copy of the
	// catalog in Dir is used.
	File string
	// ServerName, Address and Ports apply if Dir does not belong to a server yet.
	ServerName, Address string
	Ports               identity.Ports
	Version             string
	// VotersGone is the caller's assertion that all former voters are permanently gone. It is
	// required if the catalog being restored does not contain the old CA's key. Without that key,
	// the recovered cluster cannot prove to a returning voter that the old cluster has been
	// replaced.
	VotersGone bool
	// Now is the wall clock. It defaults to time.Now.
	Now func() time.Time
}

// Recovery is a prepared recovery. Nothing changes until Execute is called.
type Recovery struct {
	opts RecoverOptions
	dir  identity.Dir
	work string
	// id is the server's identity, or nil if the directory has none yet.
	id  *identity.Server
	raw string

	// Source describes the backup or etcd data from which the catalog is recovered. State holds
	// that catalog's records. LastEvent is the time of the newest event in that catalog.
	Source    string
	State     *catalog.State
	LastEvent time.Time
	// Skipped holds one error for each backup or other copy of the catalog that could not be used.
	Skipped []error
}

// PrepareRecovery reads the records to recover from. The caller must close the result.
func PrepareRecovery(ctx context.Context, opts RecoverOptions) (_ *Recovery, err error) {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	d := identity.Dir(opts.Dir)
	if err := d.ResumeStaged(); err != nil {
		return nil, err
	}
	r := &Recovery{opts: opts, dir: d, work: d.RecoveryDir()}
	if r.id, _, err = d.Load(); err != nil {
		return nil, err
	}
	if r.id == nil && opts.File == "" {
		return nil, fmt.Errorf("directory %s does not belong to a cluster server: "+
			"choose the right one with --dir, or restore a backup with `argon cluster restore`", d)
	}
	if err := os.RemoveAll(r.work); err != nil {
		return nil, fmt.Errorf("remove earlier recovery directory: %w", err)
	}
	if err := os.Mkdir(r.work, 0o700); err != nil {
		return nil, fmt.Errorf("create recovery directory: %w", err)
	}
	if err := r.read(ctx); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// Close removes the recovery's working directory.
func (r *Recovery) Close() error {
	if err := os.RemoveAll(r.work); err != nil {
		return fmt.Errorf("remove recovery directory: %w", err)
	}
	return nil
}

// read loads the catalog from the backup file, if one was given. Otherwise it loads the newest
// usable copy of the catalog in the data directory.
func (r *Recovery) read(ctx context.Context) error {
	if r.opts.File != "" {
		raw := filepath.Join(r.work, "backup")
		head, err := unpackCopy(r.opts.File, raw)
		if err != nil {
			return err
		}
		if r.id != nil && head.ClusterID != r.id.ClusterID {
			return fmt.Errorf("%s is a backup of cluster %s (%s), but directory %s belongs to cluster %s (%s): "+
				"choose another directory with --dir",
				r.opts.File, head.ClusterName, head.ClusterID, r.dir, r.id.ClusterName, r.id.ClusterID)
		}
		return r.useSnapshot(raw, "the backup of "+head.Taken.Format(time.RFC3339))
	}
	if err := r.readLocalEtcd(ctx); err != nil {
		r.Skipped = append(r.Skipped, err)
	}
	copies, err := ListBackups(r.dir)
	if err != nil {
		return err
	}
	for i, c := range copies {
		if r.State != nil && c.head.compare(CopyHead{Incarnation: r.State.Cluster.GetIncarnation(), Revision: r.State.Revision}) <= 0 {
			break
		}
		raw := filepath.Join(r.work, fmt.Sprintf("copy-%d", i))
		head, err := unpackCopy(c.Path, raw)
		if err == nil && head.ClusterID != r.id.ClusterID {
			err = fmt.Errorf("catalog backup %s belongs to another cluster", c.Path)
		}
		if err == nil {
			err = r.useSnapshot(raw, "this server's automatic backup of "+head.Taken.Format(time.RFC3339))
		}
		if err == nil {
			return nil
		}
		r.Skipped = append(r.Skipped, err)
	}
	if r.State == nil {
		return errors.Join(fmt.Errorf("directory %s contains no usable copy of the catalog: "+
			"try another server, or run `argon cluster restore` with a backup",
			r.dir), errors.Join(r.Skipped...))
	}
	return nil
}

// readLocalEtcd reads the records from the local etcd data, if this server was a voter. It works on
// a copy of the data.
func (r *Recovery) readLocalEtcd(ctx context.Context) error {
	if hasData, err := etcd.HasData(r.dir.CatalogData()); err != nil || !hasData {
		return err
	}
	data := filepath.Join(r.work, "own")
	if err := os.CopyFS(data, os.DirFS(r.dir.CatalogData())); err != nil {
		return fmt.Errorf("copy etcd data: %w", err)
	}
	e, err := etcd.StartStandalone(ctx, data, r.id.ServerID, r.peer(), true)
	if err != nil {
		return err
	}
	raw := filepath.Join(r.work, "own-snapshot")
	err = etcd.SaveSnapshot(ctx, e.Client, raw)
	if err := errors.Join(err, e.Close()); err != nil {
		return err
	}
	return r.useSnapshot(raw, "this server's own etcd")
}

func (r *Recovery) peer() string { return identity.URL(r.id.Address, r.id.Ports.Peer) }

// useSnapshot selects an etcd snapshot as the data from which the catalog is recovered.
func (r *Recovery) useSnapshot(raw, source string) error {
	st, last, err := catalog.ReadFile(raw)
	if err != nil {
		return err
	}
	if r.id != nil && st.Cluster.GetId() != r.id.ClusterID {
		return fmt.Errorf("%s belongs to cluster %s, but this server belongs to %s", source, st.Cluster.GetId(), r.id.ClusterID)
	}
	r.raw, r.Source, r.State, r.LastEvent = raw, source, st, last
	return nil
}

// Execute rebuilds the cluster with this server as its only voter. The rebuilt cluster gets a new
// CA and a higher incarnation number (the counter that increases with each recovery). Execute
// prepares the new files in a staging directory, and atomically replaces the contents of the data
// directory as its last step. It returns the directory in which the old contents are kept.
func (r *Recovery) Execute(ctx context.Context) (kept string, err error) {
	own, err := r.serverRecord()
	if err != nil {
		return "", err
	}
	record.SetRole(own, record.RoleVote, true) // It is the only server.
	staged := identity.Dir(filepath.Join(r.work, "staged"))
	if err := os.Mkdir(string(staged), 0o700); err != nil {
		return "", fmt.Errorf("create recovery staging directory: %w", err)
	}
	c, ca, err := r.nextIncarnation(staged)
	if err != nil {
		return "", err
	}
	if _, err := identity.Certify(staged, ca, own, r.opts.Now()); err != nil {
		return "", err
	}
	id := identity.NewServer(c, own)
	id.Endpoints = []string{identity.URL(own.GetAddress(), int(own.GetEtcdPort()))}
	if err := r.restoreAppEtcd(ctx, staged, c, own); err != nil {
		return "", err
	}
	if err := r.restoreCatalog(ctx, staged, c, ca, own); err != nil {
		return "", err
	}
	if err := staged.SaveIdentity(id); err != nil {
		return "", err
	}
	return r.dir.CommitStaged(staged, r.opts.Now())
}

// serverRecord returns the record that this server will have after the recovery.
func (r *Recovery) serverRecord() (*argonv1.Server, error) {
	if r.id != nil {
		s := proto.CloneOf(r.State.Servers.Get(r.id.ServerID))
		if s == nil {
			s = &argonv1.Server{
				Meta: &argonv1.Meta{Id: r.id.ServerID, Name: r.id.ServerName}, Version: r.opts.Version,
				Roles: record.AllRoles(),
			}
		}
		identity.SetAddress(s, r.id.Address, r.id.Ports)
		return s, r.checkConflicts(s)
	}
	if !record.ValidAddress(r.opts.Address) {
		return nil, fmt.Errorf("invalid address %q: use an --address that other servers can reach", r.opts.Address)
	}
	s := &argonv1.Server{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: r.opts.ServerName}, Version: r.opts.Version,
		Roles: record.AllRoles(),
	}
	for known := range r.State.Servers.Values() {
		if known.GetMeta().GetName() == r.opts.ServerName {
			s = proto.CloneOf(known) // This server replaces the recorded one.
		}
	}
	identity.SetAddress(s, r.opts.Address, r.opts.Ports)
	return s, r.checkConflicts(s)
}

// checkConflicts returns an error if another recorded server has the name or the address of s.
func (r *Recovery) checkConflicts(s *argonv1.Server) error {
	for id, other := range r.State.Servers.All() {
		if id == s.GetMeta().GetId() {
			continue
		}
		if other.GetMeta().GetName() == s.GetMeta().GetName() {
			return fmt.Errorf("the catalog being recovered has another server named %s, which conflicts with this server's name",
				s.GetMeta().GetName())
		}
		if err := admission.CheckConflicts(s, []*argonv1.Server{other}); err != nil {
			return fmt.Errorf("the catalog being recovered already has server %s at %s: "+
				"replace it with --name %s, or specify another --address",
				other.GetMeta().GetName(), s.GetAddress(), other.GetMeta().GetName())
		}
	}
	return nil
}

// nextIncarnation creates the cluster record and a new CA for the recovered cluster. It also uses
// the previous CA's key to sign a certificate for the new CA.
func (r *Recovery) nextIncarnation(staged identity.Dir) (*argonv1.Cluster, *pki.CA, error) {
	former, err := r.formerCA()
	if errors.Is(err, catalog.ErrNotFound) && r.opts.VotersGone {
		former, err = nil, nil
	}
	if errors.Is(err, catalog.ErrNotFound) {
		return nil, nil, errors.New("this server was never a voter, so its backup lacks the CA key, " +
			"without which old voters could return and run a second cluster: " +
			"recover on a former voter or restore a backup, or add --voters-gone if all voters are destroyed")
	}
	if err != nil {
		return nil, nil, err
	}
	c := proto.CloneOf(r.State.Cluster)
	c.Incarnation++
	c.Recovered = timestamppb.New(r.opts.Now())
	if _, err := (&secret.Keys{Dir: secret.Dir(r.opts.Dir)}).Local(c.GetSecretKeyId()); err != nil {
		c.SecretKeyId, c.AppsCa = "", nil // Secrets encrypted with the missing key become readable again once the key is restored.
	}
	ca, err := pki.NewCA(c.GetId(), r.opts.Now())
	if err != nil {
		return nil, nil, err
	}
	if former != nil {
		succession, err := former.CertifySuccession(ca, c.GetId(), c.GetIncarnation(), r.opts.Now())
		if err != nil {
			return nil, nil, err
		}
		c.SuccessionCertificatesPem = append(c.GetSuccessionCertificatesPem(), string(pki.EncodeCertificate(succession)))
	}
	c.FormerCaCertificatesPem = append(c.GetFormerCaCertificatesPem(), record.CAs(c)...)
	c.HaPaused = nil   // A pause would keep the workloads of the lost servers down.
	c.CaRotation = nil // The recovery replaces the CA anyway.
	c.CaCertificatePem = string(pki.EncodeCertificate(ca.Cert))
	return c, ca, staged.SaveSuccessions(c)
}

// formerCA returns the cluster's previous CA, as stored in the catalog that is being recovered.
func (r *Recovery) formerCA() (*pki.CA, error) {
	return pki.FindCA(r.State.Cluster.GetCaCertificatePem(), func(name string) ([]byte, error) { return catalog.ReadSecret(r.raw, name) })
}

// restoreCatalog creates the data of the new catalog etcd.
func (r *Recovery) restoreCatalog(
	ctx context.Context, staged identity.Dir, c *argonv1.Cluster, ca *pki.CA, own *argonv1.Server,
) (err error) {
	name, peer := own.GetMeta().GetId(), identity.URL(own.GetAddress(), int(own.GetPeerPort()))
	if err := etcd.RestoreSnapshot(r.raw, staged.CatalogData(), name, peer,
		fmt.Sprintf("%s-%d-%s", c.GetId(), c.GetIncarnation(), catalog.NewID())); err != nil {
		return err
	}
	e, err := etcd.StartStandalone(ctx, staged.CatalogData(), name, peer, false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.Close()) }()
	// Clear all etcd alarms, because an alarm that a former etcd member raised would block all
	// writes.
	if _, err := e.Client.AlarmDisarm(ctx, &clientv3.AlarmMember{}); err != nil {
		return fmt.Errorf("disarm etcd alarms of former members: %w", err)
	}
	store, err := catalog.Open(ctx, e.Client)
	if err != nil {
		return err
	}
	own.VoterRole, own.MemberId = argonv1.VoterRole_VOTER_ROLE_VOTER, uint64(e.Server.MemberID())
	keyPEM, err := pki.EncodeKey(ca.Key)
	if err != nil {
		return err
	}
	if err := store.StartIncarnation(ctx, c, pki.CAKeySecret, keyPEM, own); err != nil {
		return err
	}
	for _, step := range []func(context.Context, *catalog.Store) error{
		r.distrustVolumes, r.cancelResumes, r.cancelDiskRemovals, r.failRestoreJobs, r.keepRestoredShares,
	} {
		if err := step(ctx, store); err != nil {
			return err
		}
	}
	if err := r.releaseUnfenced(ctx, store, own.GetMeta().GetId()); err != nil {
		return err
	}
	if _, err := e.Client.Delete(ctx, lease.LeaderKey); err != nil {
		return fmt.Errorf("delete old leader key: %w", err)
	}
	return store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "cluster", SubjectId: c.GetId(), SubjectName: c.GetName(),
		ServerId: own.GetMeta().GetId(), Reason: "cluster-recovered",
		Message: fmt.Sprintf("cluster recovered as incarnation %d by server %s from %s",
			c.GetIncarnation(), own.GetMeta().GetName(), r.Source),
	})
}

// Losses describes the data that may be lost, one item per line.
func (r *Recovery) Losses() []string {
	lines := []string{
		"changes made after this copy of the catalog was saved; " +
			cmp.Or(lastEvent(r.LastEvent), "it contains no event that shows when that was"),
	}
	if data, err := r.localAppData(); r.State.Cluster.GetAppEtcd() != nil && (data == "" || err != nil) {
		lines = append(lines, "app data stored in the cluster: keys, queues and jobs")
	}
	if _, err := r.formerCA(); errors.Is(err, catalog.ErrNotFound) {
		lines = append(lines, "cloud-init data, secret values, and the commands and environment variables of workloads: "+
			"a non-voting server's "+
			"backup does not have them. Workloads that had a command or variables are stopped until you set these again")
	}
	if slices.ContainsFunc(byName(&r.State.Volumes), func(v *catalogv1.Volume) bool { return len(v.GetReplicas()) > 1 }) {
		lines = append(lines, "writes that only the replicas on other servers have: "+
			"each volume waits until those servers rejoin, or until you remove them")
	}
	lines = append(lines, r.restoreLosses()...)
	ownID := ""
	if r.id != nil {
		ownID = r.id.ServerID
	}
	if len(r.unfencedWorkloads(ownID)) > 0 {
		lines = append(lines, "data of workloads that run twice: "+
			"some workloads are exempt from fencing, so stop or power off all other servers first")
	}
	if r.id == nil {
		return append(lines, "data that exists only on servers that do not return")
	}
	for _, name := range r.volumesWithoutLocalReplica() {
		lines = append(lines, fmt.Sprintf("volume %s: this server has no in-sync replica", name))
	}
	for _, m := range byName(&r.State.Machines) {
		if at := m.GetAssignment().GetServerId(); at != "" && at != r.id.ServerID {
			lines = append(lines, fmt.Sprintf("%s %s was on server %s: data that it had not yet written to disk",
				record.Noun(m), record.QualifiedName(m), cmp.Or(r.State.Servers.Get(at).GetMeta().GetName(), at)))
		}
	}
	return lines
}

func lastEvent(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return "its last event was at " + t.UTC().Format(time.RFC3339)
}

// volumesWithoutLocalReplica returns the names of the volumes that have no in-sync replica on this
// server.
func (r *Recovery) volumesWithoutLocalReplica() []string {
	var names []string
	for _, v := range byName(&r.State.Volumes) {
		has := slices.ContainsFunc(v.GetReplicas(), func(one *argonv1.Replica) bool {
			return one.GetServerId() == r.id.ServerID && record.InSync(one)
		})
		if !has && !record.External(v) {
			names = append(names, record.QualifiedName(v))
		}
	}
	return names
}

// byName returns the records sorted by name.
func byName[T interface{ GetMeta() *argonv1.Meta }](records *catalog.Records[T]) []T {
	return slices.SortedFunc(records.Values(), func(a, b T) int { return strings.Compare(a.GetMeta().GetName(), b.GetMeta().GetName()) })
}

// ServerNames returns the names of the servers in the records.
func (r *Recovery) ServerNames() []string {
	var names []string
	for _, s := range byName(&r.State.Servers) {
		names = append(names, s.GetMeta().GetName())
	}
	return names
}
