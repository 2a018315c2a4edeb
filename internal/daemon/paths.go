package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/agent/guestfiles"
	"github.com/argon-cluster/argon/internal/host/luks"
)

// maxSocketPath is the maximum length of a Unix socket path, excluding the terminating NUL.
const maxSocketPath = 103

// localDir is the directory for local volumes. It is inside the replicas' directory, and therefore
// on the same disk.
const localDir = "local"

// paths locates a server's files.
type paths struct {
	dir    string // persistent state
	runDir string // sockets
}

// LogDir returns the log directory of the server with the given data directory.
func LogDir(dir string) string { return filepath.Join(dir, "log") }

func (p paths) adminSocket() string  { return filepath.Join(p.runDir, "admin.sock") }
func (p paths) rbdSockets() string   { return filepath.Join(p.runDir, "rbd") }
func (p paths) lastKnown() string    { return filepath.Join(p.runDir, "last-known.json") }
func (p paths) deviceClaims() string { return filepath.Join(p.runDir, "device-claims") }
func (p paths) cephClients() string  { return filepath.Join(p.runDir, "ceph-clients") }
func (p paths) ceph() string         { return filepath.Join(p.dir, "ceph") }
func (p paths) cephSockets() string  { return filepath.Join(p.runDir, "ceph-sockets") }
func (p paths) proxySockets() string { return filepath.Join(p.runDir, "proxy") }
func (p paths) proxyLogs() string    { return filepath.Join(p.dir, "proxy-log") }
func (p paths) images() string       { return filepath.Join(p.dir, "images") }
func (p paths) volumes() string      { return filepath.Join(p.dir, "volumes") }
func (p paths) local() string        { return filepath.Join(p.volumes(), localDir) }
func (p paths) serverMounts() string { return filepath.Join(p.runDir, "mounts") }
func (p paths) mountPoints() string  { return filepath.Join(p.dir, "mount-points") }
func (p paths) spool() string        { return filepath.Join(p.dir, "spool") }
func (p paths) kernel() string       { return filepath.Join(p.dir, "kernel") }
func (p paths) apps() string         { return filepath.Join(p.dir, "apps") }
func (p paths) nics() string         { return filepath.Join(p.dir, "nics.json") }
func (p paths) history() string      { return filepath.Join(p.dir, "usage-history") }
func (p paths) leftovers() string    { return filepath.Join(p.dir, "leftovers") }
func (p paths) lockFile() string     { return filepath.Join(p.dir, "lock") }
func (p paths) wireguardKey() string { return filepath.Join(p.dir, "wireguard.key") }

func (p paths) guestDirs() guestfiles.Dirs { return guestfiles.Dirs{Dir: p.dir, RunDir: p.runDir} }

func (p paths) machine(guestID string) string { return p.guestDirs().Guest(guestID) }

func (p paths) nbd(volumeID string) string {
	return filepath.Join(p.runDir, "volumes", volumeID+".nbd")
}

// create creates the directories, accessible only to their owner.
func (p paths) create() error {
	longest := filepath.Join(p.machine("01ARZ3NDEKTSV4RRFFQ69G5FAV-999999"), "console.sock")
	if n := len(longest); n > maxSocketPath {
		return fmt.Errorf("directory path %s is too long for its sockets; use at most %d characters",
			p.runDir, len(p.runDir)-(n-maxSocketPath))
	}
	for _, d := range []string{
		p.dir, p.runDir, p.volumes(), p.spool(), p.leftovers(), filepath.Dir(p.machine("x")), filepath.Dir(p.nbd("x")),
	} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return fmt.Errorf("create server directory: %w", err)
		}
	}
	return nil
}

// errInUse is returned when the directory is locked.
var errInUse = errors.New("another server is using the directory")

// lock prevents a second server from using the directory. The lock is released when the file is
// closed or the process exits.
func (p paths) lock() (*os.File, error) {
	if err := luks.CheckMounted(p.dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(p.lockFile(), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the lock file of the server directory: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%w %s; stop it or choose another directory with --dir", errInUse, p.dir)
		}
		return nil, fmt.Errorf("lock directory %s: %w", p.dir, err)
	}
	return f, nil
}
