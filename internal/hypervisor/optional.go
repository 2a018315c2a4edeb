package hypervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"time"
)

// This file is what some hypervisors and their guests can do, and others can't.

// ErrUnsupported: it can't be done with this guest, or on this server, however often
// it is tried. The errors below say more, and are ErrUnsupported, too.
var ErrUnsupported = errors.New("its hypervisor can't do this")

var (
	// ErrOldGuest: the guest was started by a server that did not know what is
	// asked for; it has it when it is started again.
	ErrOldGuest error = unsupported("it was started before this was possible: start it again")
	// ErrCannotLimit: this server has nothing to set some of a guest's limits with.
	ErrCannotLimit error = unsupported("this server can't limit processors")
)

type unsupported string

func (u unsupported) Error() string      { return string(u) }
func (unsupported) Is(target error) bool { return target == ErrUnsupported }

// As is what else a Hypervisor or a Guest can do: one of the interfaces below.
// ErrUnsupported if it can't.
func As[T any](of any) (T, error) {
	can, ok := of.(T)
	if !ok {
		return can, ErrUnsupported
	}
	return can, nil
}

// Capabilities are what a hypervisor's guests can be made of.
type Capabilities struct {
	// Kinds are the kinds of workload that the driver runs.
	Kinds    []Kind
	Disks    []DiskKind
	Networks []NetworkKind
}

// CheckDisk returns an ErrUnsupported if guests can't have this disk.
func (c Capabilities) CheckDisk(d Disk) error {
	if !slices.Contains(c.Disks, d.Kind) {
		return fmt.Errorf("a disk of kind %s: %w", cmp.Or(d.Kind, "NBD"), ErrUnsupported)
	}
	return nil
}

// CheckNetwork returns an ErrUnsupported if guests can't have this interface.
func (c Capabilities) CheckNetwork(n Network) error {
	if !slices.Contains(c.Networks, n.Kind) {
		return fmt.Errorf("a network interface of kind %s: %w", cmp.Or(n.Kind, "user mode"), ErrUnsupported)
	}
	return nil
}

// Check does so for all that a guest is to have.
func (c Capabilities) Check(s Spec) error {
	var failed []error
	for _, d := range s.Disks {
		failed = append(failed, c.CheckDisk(d))
	}
	for _, n := range s.Networks {
		failed = append(failed, c.CheckNetwork(n))
	}
	return errors.Join(failed...)
}

// Receiver is a Hypervisor whose guests can come from another server.
type Receiver interface {
	// Receive makes a guest that does not boot. It waits for the state of another
	// one, a Migrator, on IncomingSocket(spec.Dir), and stands still with it until
	// Resume. On an error nothing is left behind.
	Receive(ctx context.Context, spec Spec) (Guest, error)
}

// IncomingSocket is where a guest waits for another one's state: a unix socket,
// for one connection.
func IncomingSocket(dir string) string { return filepath.Join(dir, "incoming.sock") }

// Migrator is a Guest that can go to another server while it runs.
type Migrator interface {
	// Send copies the guest's state to where conn leads while the guest goes
	// on. It returns nil once the guest stands still and only the rest is to
	// be sent; it owns conn and what belongs to the transfer until Finish or
	// StopSending. Whatever else ends it, ctx for one, the guest goes on.
	// progress is told now and then, and at least once.
	Send(ctx context.Context, conn net.Conn, progress func(Transfer)) error
	// Finish sends the rest after Send and returns once all of it is on the
	// other side: from then on the guest stands still until Resume. After an
	// error it may have gone on.
	Finish(ctx context.Context) (Transfer, error)
	// StopSending gives up what Send began, of an earlier run of the daemon,
	// too. When it returns nothing is being sent; a guest that is not Left
	// goes on.
	StopSending(ctx context.Context) error
}

// Transfer is how far a guest's state was sent.
type Transfer struct {
	SentBytes, RemainingBytes, TotalBytes uint64
	// Downtime is how long the guest stood still until all was on the other
	// side; before that, how long it would now.
	Downtime time.Duration
	// Passes is how often its memory was gone through.
	Passes int
	// Throttle is by how many hundredths its processors are slowed down.
	Throttle int
}

// Restorer is a Hypervisor whose guests can go on from a memory.
type Restorer interface {
	// Restore makes a guest that goes on from a memory that a Saver saved. It
	// returns once all of it was read, up to io.EOF: the guest stands still
	// then, and goes on with Resume. On an error nothing is left behind, and no
	// processor has run.
	Restore(ctx context.Context, spec Spec, memory io.Reader) (Guest, error)
}

// Saver is a Guest whose memory can be saved.
type Saver interface {
	// PrepareSave gets ready for Save, which it makes short, and says whether
	// the guest could run on during it.
	PrepareSave(ctx context.Context) (SaveMode, error)
	// Save saves memory and devices of a guest that stands still, as they are
	// then. If live, which PrepareSave must have allowed, it returns as soon as
	// the guest runs again, and Saved.Memory waits for what is not there yet;
	// else once all is there, and the guest still stands still. After an error
	// it may stand still, too; Resume goes on.
	Save(ctx context.Context, live bool) (Saved, error)
	// DropSave gives back what PrepareSave took, if no Save followed. Harmless at
	// any other time.
	DropSave(ctx context.Context) error
}

// SaveMode says how a guest can be saved.
type SaveMode struct {
	Live bool
	// Reason says in one line why not; empty when it can.
	Reason string
}

// Saved is what a Save has saved.
type Saved struct {
	// Memory ends in io.EOF when all of it was read, and in another error if
	// there is no more and there should be. To be closed, at any time.
	Memory io.ReadCloser
	// Stopped is when the guest began to stand still, and Pause for how long it
	// did; 0 if it still does.
	Stopped time.Time
	Pause   time.Duration
}

// Screen is a Guest with a screen, a keyboard and a pointer.
type Screen interface {
	// Display opens them, as VNC speaks of them (RFC 6143), without a password.
	// Several may be open.
	Display(ctx context.Context) (io.ReadWriteCloser, error)
	// Screenshot is what the screen shows now, as a PNG.
	Screenshot(ctx context.Context) ([]byte, error)
}

// Plugger is a Guest whose disks and network interfaces change while it runs.
type Plugger interface {
	// Devices says which it has. ErrOldGuest where those can't be changed.
	Devices(ctx context.Context) (Devices, error)
	// AddDisk and AddNetwork give it one more. After an error it has not got it.
	AddDisk(ctx context.Context, d Disk) error
	AddNetwork(ctx context.Context, n Network) error
	// RemoveDisk and RemoveNetwork ask the guest to let go of one, and return once it
	// has and nothing uses it any more. ErrHeld when it has not by the end of ctx: it
	// may still do so.
	RemoveDisk(ctx context.Context, slot int) error
	RemoveNetwork(ctx context.Context, slot int) error
}

// Resizer is a Guest whose processors and memory change while it runs, within Spec.Room.
type Resizer interface {
	// Size is what it has.
	Size(ctx context.Context) (Size, error)
	// Resize gives it processors, and offers it memory or asks for some back. It returns once the guest
	// has done so; ErrRefused when it has not by the end of ctx: it still may.
	Resize(ctx context.Context, to Size) error
}

// Size is a guest's processors, and the memory that it has or may take at any moment.
type Size struct {
	CPUs        int
	MemoryBytes int64
}

// ErrRefused: the guest was offered memory, or asked for some, and has not followed.
var ErrRefused = errors.New("the guest does not follow")

// Grower is a Guest whose disks grow while it runs.
type Grower interface {
	// GrowDisk lets the guest see that a disk has that many bytes now. One that has
	// so many already stays as it is. ErrOldGuest when it can't.
	GrowDisk(ctx context.Context, d Disk, bytes int64) error
}

// Devices are the slots of what a guest has now, in order.
type Devices struct{ Disks, Networks []int }

// ErrHeld: the guest was asked to let go of a device, and has not.
var ErrHeld = errors.New("the guest does not let go of it")

// Limiter is a Guest whose limits change while it runs.
type Limiter interface {
	// SetLimits changes them. ErrCannotLimit when the server has nothing to do so
	// with; what it can is set all the same.
	SetLimits(ctx context.Context, s Limits) error
}

// Listener is a Guest that is told when what it reads beside its disks has changed.
type Listener interface {
	// Tell gives it that anew, and sends it the signal if any of it is another.
	Tell(ctx context.Context, signal string) error
}

// Publisher is a Guest whose published ports change while it runs.
type Publisher interface {
	// SetPorts forwards those that are wanted, and no others, whoever had them
	// forwarded.
	SetPorts(ctx context.Context, wanted []Port) error
}

// Talker is a Guest that may have an agent to talk to.
type Talker interface {
	// Info asks the guest's agent. ErrNoAgent if none answers.
	Info(ctx context.Context) (Info, error)
	// SetClock has the guest's agent set its clock, which stood still with the
	// guest, to this host's. ErrNoAgent if none answers.
	SetClock(ctx context.Context) error
}

// Freezer is a Guest whose file systems can be brought to rest.
type Freezer interface {
	// Freeze does so. Whoever calls it calls Thaw afterwards, also when it failed.
	// ErrNoAgent if the guest has no agent that answers.
	Freeze(ctx context.Context) error
	// Thaw ends that. One that is not frozen stays as it is.
	Thaw(ctx context.Context) error
}

// ErrNoAgent: no guest agent listens in the guest.
var ErrNoAgent = errors.New("no guest agent answers")

// Info is what a guest's agent says. It is bounded and can be printed; it need
// not be true.
type Info struct {
	Hostname, OS string
	// Addresses, without those that mean nothing outside.
	Addresses []string
}
