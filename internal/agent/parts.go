package agent

import (
	"context"
	"errors"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor"
	device "github.com/argon-cluster/argon/internal/volume"
)

// Gate says whether this server may start workloads.
type Gate interface {
	// Allowed reports whether the server holds its lease now, and the catalog
	// at this revision was read after that lease began. A server that was
	// away must not act by what it knew before: its machines may run
	// elsewhere.
	Allowed(revision int64) bool
}

// ErrOvertaken: the record has changed since the decision. Nothing is wrong;
// it is decided anew once the view shows the change.
var ErrOvertaken = errors.New("the record has changed meanwhile")

// ErrStartAfresh ends an attachment, or refuses one, when writes that the
// running guest saw acknowledged, but never flushed, may be gone. The guest
// must start again, as after a power cut.
var ErrStartAfresh = errors.New("writes that were not flushed may be lost; the guest must start again")

// Volumes attaches volumes on this server.
type Volumes interface {
	// Attach makes this server the volume's holder and serves the volume on
	// a unix socket. It returns once the epoch is taken; the attachment
	// serves when Ready is closed. ctx bounds only the taking.
	Attach(ctx context.Context, req AttachRequest) (Attachment, error)
	// Instant takes part in a group of snapshots of volumes that this server has
	// attached, whose group_size counts one more than there are volumes. It
	// calls stop once all of them are ready, before any stands still, and
	// returns when all do: then nothing written afterwards is in any of the
	// snapshots.
	Instant(ctx context.Context, group string, volumes int, stop func(context.Context) error) error
	// StandBy serves a volume on its socket without attaching it: requests wait
	// until an Attach takes it up. Its Detach ends it; nobody may wait then.
	StandBy(ctx context.Context, volumeID, machineID string, size int64) (Attachment, error)
}

// AttachRequest says what to attach. Attach fails with ErrOvertaken where a store does
// with volume.ErrDeposed, and it, or the attachment later, ends in ErrStartAfresh if a
// guest that runs may find its disk gone back in time.
type AttachRequest struct {
	device.AttachRequest
	// ForCopy: it is for a copy of a program. Its host repeats what was not answered, and
	// would take an error for the disk's.
	ForCopy bool
	// Standby, if there is one, is taken up: its clients become those of the
	// new attachment. Where Attach fails it stays as it is.
	Standby Attachment
}

// Attachment is a volume that this server holds. Safe for concurrent use.
type Attachment interface {
	// Disk is where it is served. The same volume has the same socket each
	// time, so that a guest finds it again after the daemon was restarted.
	Disk() hypervisor.Disk
	// Device is the volume itself, for who writes to it in this process.
	Device() device.Device
	// Ready is closed when it serves for the first time.
	Ready() <-chan struct{}
	// Done is closed when it is over: detached, deposed by a newer holder, or
	// failed.
	Done() <-chan struct{}
	// Err is why it is over; nil after Detach.
	Err() error
	// Detach ends it clean: drained, flushed, marked clean. When ctx ends
	// first it is abandoned.
	Detach(ctx context.Context) error
	// Abandon ends it at once, as a crash would.
	Abandon()
	Status() *argonv1.VolumeStatus
}

// Replicas keeps this server's copies of volumes, of whichever store. See volume.Store
// and volume.Layered for what has no comment here.
type Replicas interface {
	List() map[string][]uint32
	Create(spec device.ReplicaSpec) (device.Made, error)
	Remove(volumeID string, replicaID uint32) error
	// Disk names the disk that one lies on.
	Disk(volumeID string, replicaID uint32) string
	// Leave notes a leftover, and does not touch its disk. Leftovers are those that were
	// noted, and RemoveLeftover deletes one.
	Leave(Leftover) error
	Leftovers() ([]Leftover, error)
	RemoveLeftover(Leftover) error
	device.Layered
}

// Leftover is a replica that is to be deleted when its disk can be used again.
type Leftover struct {
	VolumeID  string
	ReplicaID uint32
	Disk      string
}

// Space measures what lies on this server's disk.
type Space interface {
	// Measure lists replicas in the same order each time.
	Measure() (*argonv1.Usage, error)
	// Disks are where replicas lie, and whether that can be used now. It waits for
	// nothing, and what it returns is the caller's.
	Disks() []*argonv1.Disk
	// GiveUp ends the use of one that was added. That there is none is no error.
	GiveUp(name string) error
}

// Images keeps this server's copies of images.
type Images interface {
	// List names the images that lie here whole, without those that are
	// being imported and have no record yet.
	List(ctx context.Context) ([]string, error)
	// Has reports whether an image lies here whole, even if it is being
	// imported.
	Has(ctx context.Context, imageID string) (bool, error)
	// Fetch copies an image from one of the servers: whole and with the right
	// checksum, or not at all. It tells often how many bytes have come, and then
	// how many of them were checked.
	Fetch(ctx context.Context, image *argonv1.Image, from []*argonv1.Server, progress func(copied, checked int64)) error
	// Remove deletes one. That there is none is no error.
	Remove(ctx context.Context, imageID string) error
}

// Ports leads published ports to guests.
type Ports interface {
	// Open says which of this server's own ports a guest's published ports
	// are forwarded from, and leads connections there from now on. Asked
	// again for the same guest, also after a restart of the daemon, it says
	// the same.
	Open(ctx context.Context, m *argonv1.Machine, guestID string) ([]hypervisor.Port, error)
	// Close ends that.
	Close(guestID string)
}

// Networks makes the ends of guests' interfaces on this server.
type Networks interface {
	// Plug makes that of an interface that is in a network. The caller closes the device
	// once the guest has it.
	Plug(m *argonv1.Machine, i *argonv1.NetworkInterface) (hypervisor.Network, error)
	// Release ceases to answer for the addresses outside that lead to a machine: it is about to
	// be another server's. If its migration fails, they are answered for again.
	Release(m *argonv1.Machine) error
}

// Dirs keeps the directories of guests.
type Dirs interface {
	// Make returns a guest's own directory, private and empty when new.
	Make(guestID string) (string, error)
	// Remove deletes it, if it is there. What the console printed last is kept, for
	// the machine.
	Remove(guestID, machineID string)
	// Kept lists the machines of which that is kept, and Forget deletes it.
	Kept() []string
	Forget(machineID string)
}

// Seeds makes what guests find at their first boot.
type Seeds interface {
	// Write makes the machine's in the guest's directory, and returns its path.
	Write(ctx context.Context, dir string, m *argonv1.Machine) (path string, err error)
}

// The times that an agent keeps.
const (
	// defaultTick bounds how long something waits that only time brings
	// about; guests are asked how they do this often, too.
	defaultTick = time.Second
	// defaultStopTimeout is how long a guest has to power itself down.
	defaultStopTimeout = 60 * time.Second
	// longRun is how long a guest has to run for its earlier failures to be
	// forgotten.
	longRun = time.Minute
	// firstPause and longestPause bound the growing pauses between attempts.
	firstPause   = time.Second
	longestPause = time.Minute
	// overtakenPause gives the view the time to show what it did not yet.
	overtakenPause = 50 * time.Millisecond
	// recordTimeout bounds how long the catalog may take to hear of what has
	// happened, before it is tried again.
	recordTimeout = 5 * time.Second
	// eventTimeout bounds how long an event may hold up its job.
	eventTimeout = 2 * time.Second
	// timeout is how long a guest's disk may not serve before its machine
	// counts as paused: a replica that goes away is noticed within that time.
	timeout = 2 * time.Second
	// detachTimeout is how long a volume may take to be flushed everywhere
	// before it is given up unclean.
	detachTimeout = 30 * time.Second
	// shutdownTimeout is the same when the daemon ends.
	shutdownTimeout = 5 * time.Second
	// yieldTime is how long a server leaves a volume alone that it made way
	// with: time enough for the user's server to attach it.
	yieldTime = 10 * time.Second
	// shortestRest and longestRest bound the pause after each step of a long
	// work on the disk.
	shortestRest = time.Millisecond
	longestRest  = time.Second
	// resumeEvery is how often a guest that stands still because of a full
	// disk is tried again.
	resumeEvery = 10 * time.Second
	// answerWithin is how long a guest's hypervisor may take to answer before the
	// step is tried again, or another one. In ticks.
	answerWithin = 15
	// askEvery and askAgain are how often a guest's agent is asked about the
	// guest: before it has answered, and then. In ticks.
	askEvery = 3
	askAgain = 15
)

// Pause is the time until the next attempt, after so many have failed.
func Pause(failures int) time.Duration {
	return backoff.Pauses{First: firstPause, Longest: longestPause}.After(failures)
}
