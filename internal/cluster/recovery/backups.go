package recovery

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Backups takes backups of the catalog, periodically and on request. All fields are required.
type Backups struct {
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// ClientTLS returns the configuration for a connection to the given server.
	ClientTLS func(serverID string, protocols ...string) *tls.Config
	// Confined reports whether this server lacks the vote role.
	Confined func() bool
	// DiskFull reports whether the file system of Dir is full.
	DiskFull func() bool
	Dir      identity.Dir
	// Now is the wall clock.
	Now func() time.Time
	Log *slog.Logger
}

// This file takes automatic backups of the catalog. Every server keeps such backups for `argon
// cluster recover`, even if it is not a voter.

const (
	backupInterval = time.Hour
	// backupJitter staggers the servers' backups, so that they do not all run at once.
	backupJitter = 5 * time.Minute
	// minBackupInterval is the minimum time between two backups. When a change to the cluster's
	// servers triggers a backup, that backup is also delayed by this long.
	minBackupInterval = 10 * time.Second
	// backupDelayPerServer, multiplied by the number of servers, replaces minBackupInterval if the
	// product is larger. A large cluster needs a longer interval, because its server records change
	// constantly and each backup is hundreds of MiB.
	backupDelayPerServer = 100 * time.Millisecond
	// These constants define the retention policy for catalog backups. The newest keptRecent
	// backups are kept. So is the newest of each of the last keptHourly hours and keptDaily days in
	// which a backup was taken. The total size is limited to keptBytes, but at least two backups are kept.
	keptRecent, keptHourly, keptDaily = 4, 24, 7
	keptBytes                         = 256 << 20
	copyTimeout                       = 2 * time.Minute
	// partialBackupsPerHour is the total number of backups per hour, summed over all servers that
	// have only a partial view of the catalog. The rate is limited because each backup covers the
	// whole catalog, and there may be thousands of such servers.
	partialBackupsPerHour = 50
	copySuffix            = ".catalog"
)

// Run writes catalog backups to this server's directory until ctx is done: at startup, every hour,
// and soon after the set of servers changes. Servers that cache only their own part of the catalog
// back up less often; see partialBackupsPerHour.
func (b *Backups) Run(ctx context.Context, view *catalog.View) error {
	errLog := loop.ErrorLog{Log: b.Log, Message: "catalog backup failed; retrying"}
	copied, pause := "", minBackupInterval
	for ctx.Err() == nil {
		st := view.State()
		if st != nil && st.ScopeServerID != "" && copied == "" {
			waitForServerChange(ctx, view, serversFingerprint(st), rand.N(copyInterval(st)))
			st = view.State()
		}
		if st != nil {
			now := serversFingerprint(st)
			if errLog.Report(ctx, b.TakeBackup(ctx)) {
				now = ""
			}
			copied, pause = now, max(minBackupInterval, time.Duration(st.Servers.Len())*backupDelayPerServer)
		}
		if err := backoff.Sleep(ctx, pause); err != nil {
			return nil
		}
		if copied != "" {
			waitForServerChange(ctx, view, copied, copyInterval(st)-rand.N(backupJitter))
		}
	}
	return nil
}

// copyInterval returns the time between two backups on this server.
func copyInterval(st *catalog.State) time.Duration {
	if st == nil || st.ScopeServerID == "" {
		return backupInterval
	}
	return max(backupInterval, backupInterval*time.Duration(st.Servers.Len())/partialBackupsPerHour)
}

// waitForServerChange waits until the set of servers has changed since the last backup, or until
// the timeout. The "copied" argument is the value that serversFingerprint returned at the time of
// that backup.
func waitForServerChange(ctx context.Context, view *catalog.View, copied string, timeout time.Duration) {
	t := time.NewTimer(timeout)
	defer t.Stop()
	for {
		changed := view.ChangedAmong(catalog.KindServer, catalog.KindCluster)
		st := view.State()
		if st == nil || serversFingerprint(st) != copied {
			return
		}
		select {
		case <-changed:
		case <-t.C:
			return
		case <-ctx.Done():
			return
		}
		_ = backoff.Sleep(ctx, time.Duration(st.Servers.Len())*backupDelayPerServer)
	}
}

// serversFingerprint returns a string that changes whenever the cluster's servers or their
// certificates change. If st holds only part of the catalog, the string never changes.
func serversFingerprint(st *catalog.State) string {
	if st.ScopeServerID != "" {
		return st.ScopeServerID
	}
	var all []string
	for id, s := range st.Servers.All() {
		all = append(all, id+s.GetCertificateSerial()+s.GetAddress())
	}
	slices.Sort(all)
	return fmt.Sprint(st.Cluster.GetIncarnation(), strings.Join(all, " "))
}

// TakeBackup takes one backup and prunes old ones.
func (b *Backups) TakeBackup(ctx context.Context) error {
	p, err := b.Session()
	if err != nil {
		return err
	}
	if b.DiskFull() {
		return fmt.Errorf("back up catalog to %s: %w", b.Dir.Backups(), unix.ENOSPC)
	}
	if err := os.MkdirAll(b.Dir.Backups(), 0o700); err != nil {
		return fmt.Errorf("create catalog backup directory: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	now := b.Now()
	path := filepath.Join(b.Dir.Backups(), now.UTC().Format(identity.TimeFormat)+copySuffix)
	if b.Confined() {
		err = b.fetchBackup(ctx, path)
	} else {
		_, err = writeCopy(ctx, p.Client, path, now, false)
	}
	if err != nil {
		return err
	}
	all, err := ListBackups(b.Dir)
	if err != nil {
		return err
	}
	for _, c := range selectForPruning(all) {
		if err := os.Remove(c.Path); err != nil {
			return fmt.Errorf("delete old catalog backup: %w", err)
		}
	}
	return nil
}

// fetchBackup downloads a backup from a voter. A confined server receives one without the cluster's
// keys.
func (b *Backups) fetchBackup(ctx context.Context, path string) error {
	why := errors.New("this server knows no voters to contact")
	for _, s := range b.Identity().ShuffledVoters() {
		if why = b.fetchBackupFrom(ctx, s, path); why == nil {
			return nil
		}
	}
	return fmt.Errorf("fetch catalog backup from a voter: %w", why)
}

func (b *Backups) fetchBackupFrom(ctx context.Context, s identity.Endpoint, path string) (err error) {
	voter, done := s.Client(b.ClientTLS(s.ServerID))
	defer done()
	stream, err := voter.BackupCluster(ctx, &argonv1.BackupClusterRequest{})
	if err != nil {
		return err
	}
	defer stream.Close()
	out, err := renameio.NewPendingFile(path, renameio.WithPermissions(0o600))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Cleanup()) }()
	for stream.Receive() {
		if _, err := out.Write(stream.Msg().GetData()); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}
	return out.CloseAtomicallyReplace()
}

// storedBackup is a backup in the server's directory.
type storedBackup struct {
	Path string
	size int64
	head CopyHead
}

// compare orders backups by the cluster's incarnation number, which increases with each recovery,
// and then by catalog revision. It does not use wall clock time.
func (c CopyHead) compare(o CopyHead) int {
	return cmp.Or(cmp.Compare(c.Incarnation, o.Incarnation), cmp.Compare(c.Revision, o.Revision))
}

// ListBackups returns the readable backups, newest first.
func ListBackups(d identity.Dir) ([]storedBackup, error) {
	entries, err := os.ReadDir(d.Backups())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list catalog backups: %w", err)
	}
	var all []storedBackup
	for _, e := range entries {
		path := filepath.Join(d.Backups(), e.Name())
		if strings.HasPrefix(e.Name(), ".copying-") { // This backup is in progress or was left by a crash.
			continue
		}
		head, err := readCopyHead(path)
		info, statErr := e.Info()
		if err != nil || statErr != nil {
			continue
		}
		all = append(all, storedBackup{Path: path, size: info.Size(), head: head})
	}
	slices.SortStableFunc(all, func(a, b storedBackup) int { return b.head.compare(a.head) })
	return all, nil
}

// selectForPruning returns the backups that the retention policy does not keep. all must be sorted
// newest first.
func selectForPruning(all []storedBackup) []storedBackup {
	var drop []storedBackup
	var bytes int64
	hours, days := map[int64]bool{}, map[int64]bool{}
	for i, c := range all {
		hour, day := c.head.Taken.Truncate(time.Hour).Unix(), c.head.Taken.Truncate(24*time.Hour).Unix()
		keep := i < keptRecent || !hours[hour] && len(hours) < keptHourly || !days[day] && len(days) < keptDaily
		hours[hour], days[day] = true, true
		if keep && (i < 2 || bytes+c.size <= keptBytes) {
			bytes += c.size
			continue
		}
		drop = append(drop, c)
	}
	return drop
}

// RemoveIncompleteBackups removes incomplete backups left by a crash.
func RemoveIncompleteBackups(d identity.Dir) error {
	for _, pattern := range []string{filepath.Join(d.Backups(), ".copying-*"), d.Path(".backup-*")} {
		left, err := filepath.Glob(pattern)
		if err != nil {
			return err
		}
		for _, path := range left {
			if err := os.RemoveAll(path); err != nil {
				return fmt.Errorf("remove incomplete catalog backups: %w", err)
			}
		}
	}
	return nil
}
