package disks

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Disk is a directory that replicas lie in, and whether it can be used: it is tried
// with a small file every few seconds, and its device is watched meanwhile. Safe for
// concurrent use.
type Disk struct {
	path string
	// added is what is kept of one that is not the main one.
	added    added
	device   uint64 // the number of its file system
	hardware hardware
	// fellows is how long the quickest other disk of this server takes for a request; 0: there is none.
	fellows func() time.Duration
	// mark is a file that says that the path is a file system of its own, so that
	// the directory below is not taken for it; parent is where that lies.
	parent, mark string
	// stat is where the kernel counts what the device does; empty: nowhere.
	stat string
	log  *slog.Logger
	// suspend and resume end and begin the use of what lies there.
	suspend, resume func()
	// owes reports whether somebody waits for what lies there, and did so already when
	// it was asked last.
	owes func() bool
	// used reports whether a replica store was opened on the disk.
	used bool

	mu      sync.Mutex
	problem string
	missing bool // stays until the daemon has started again
	// failedAt is when a replica last had an I/O error there; failing is what SMART says, if that is bad.
	failedAt time.Time
	failing  string
	pace     pace
	growth   growth
}

const (
	// diskTick is how often the device's counters are looked at, tryDiskEvery how
	// often the disk is tried.
	diskTick     = 250 * time.Millisecond
	tryDiskEvery = 5 * time.Second
	// distrust is how long a disk is not used after an I/O error, though it passes its tries.
	distrust = 24 * time.Hour
)

// OpenDisk finds out what lies at a path, which is in the server's directory. A disk
// that was there and is not mounted has a problem; that is no error.
func OpenDisk(path string, log *slog.Logger) (*Disk, error) {
	d := newDisk(path, log)
	d.parent, d.mark = filepath.Dir(path), path+".mounted"
	device, own, err := d.find()
	if err != nil {
		return nil, err
	}
	_, err = os.Stat(d.mark)
	switch {
	case errors.Is(err, fs.ErrNotExist) && own:
		err = os.WriteFile(d.mark, []byte("volumes is a file system of its own: while it is not mounted nothing is put there\n"), 0o600)
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	case err == nil && !own:
		d.miss()
	}
	if err != nil {
		return nil, fmt.Errorf("noting what is mounted at %s: %w", d.path, err)
	}
	d.identify(device)
	return d, nil
}

func newDisk(path string, log *slog.Logger) *Disk {
	return &Disk{
		path: path, log: log, fellows: func() time.Duration { return 0 },
		suspend: func() {}, resume: func() {}, owes: func() bool { return false },
	}
}

// identify finds out what the kernel knows of its device.
func (d *Disk) identify(device uint64) {
	d.device = device
	if _, err := os.Stat(sysOf(device)); err == nil {
		d.stat, d.hardware = filepath.Join(sysOf(device), "stat"), hardwareOf(sysOf(device))
	}
}

// Name is what it is called on its server.
func (d *Disk) Name() string { return cmp.Or(d.added.Name, record.MainDisk) }

// Failed says that a replica had an I/O error there. A try would not find it: most of a disk with bad sectors
// works.
func (d *Disk) Failed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failedAt = time.Now()
}

// UsedBy says how the use of what lies there is ended while the disk hangs, and begun
// again; owes reports whether somebody waits for it, and did so already when it was
// asked last. It comes before Run.
func (d *Disk) UsedBy(suspend, resume func(), owes func() bool) {
	d.suspend, d.resume, d.owes, d.used = suspend, resume, owes, true
}

// Path is where it is.
func (d *Disk) Path() string { return d.path }

// find is the path's device, and whether it is not its parent's.
func (d *Disk) find() (device uint64, own bool, err error) {
	var at, above unix.Stat_t
	if err := errors.Join(unix.Stat(d.path, &at), unix.Stat(d.parent, &above)); err != nil {
		return 0, false, fmt.Errorf("finding out which file system %s is of: %w", d.path, err)
	}
	return at.Dev, at.Dev != above.Dev, nil
}

func (d *Disk) miss() {
	d.Lose(fmt.Sprintf("nothing is mounted there, and a disk was: mount it and start the server again, or, if it is not to come back, delete %s before", d.mark))
}

// Lose says why it is not used until the daemon has started again.
func (d *Disk) Lose(why string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.missing, d.problem = true, why
}

// State is what is known of it now.
func (d *Disk) State() *argonv1.Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	problem := cmp.Or(d.problem, d.failing)
	if time.Since(d.failedAt) < distrust {
		problem = cmp.Or(problem, "it has answered with an I/O error")
	}
	if d.pace.slow {
		problem = cmp.Or(problem, "it answers far more slowly than it did")
	}
	return &argonv1.Disk{
		Id: d.added.ID, Name: d.added.Name, Class: d.added.Class, Path: d.path, Problem: problem, Hardware: cmp.Or(d.hardware.String(), d.added.Hardware),
	}
}

// set notes what a try has found; empty: it is well.
func (d *Disk) set(problem string) {
	d.mu.Lock()
	was := d.problem
	if !d.missing {
		d.problem = problem
	}
	d.mu.Unlock()
	switch {
	case was == problem || d.Missing():
	case problem == "":
		d.log.Info("the disk works again", "path", d.path)
	default:
		d.log.Error("the disk does not work", "path", d.path, "problem", problem)
	}
}

// Missing reports whether it was lost.
func (d *Disk) Missing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.missing
}

// Run watches the disk until ctx ends. A try that hangs then is not waited for: it
// may never end, and touches nothing but its own file.
func (d *Disk) Run(ctx context.Context) error {
	var (
		w     diskWatch
		tried chan error // of the try under way; nil: none is
	)
	for {
		counted, fellows := d.counters(), d.fellows()
		w.see(time.Now(), diskSeen{counted, d.owes()})
		d.mu.Lock()
		d.pace.see(time.Now(), counted, fellows)
		d.mu.Unlock()
		if w.due() {
			w.begin()
			tried = make(chan error, 1)
			go func() { tried <- d.try() }()
		}
		if w.hangs() {
			d.suspend()
			d.set("it does not answer")
		}
		select {
		case err := <-tried:
			tried = nil
			w.end()
			d.found(err)
		case <-time.After(backoff.OnBeat(diskTick)):
		case <-ctx.Done():
			return nil
		}
	}
}

// found notes how a try went.
func (d *Disk) found(err error) {
	d.resume()
	if err != nil {
		d.set(err.Error())
		return
	}
	d.set("")
}

// try uses the disk a little: a file is written, put on the disk, and read from it.
func (d *Disk) try() error {
	if err := d.added.present(); errors.Is(err, errGone) {
		d.Lose(err.Error())
		return nil
	}
	if _, err := os.Stat(d.mark); err == nil {
		if _, own, err := d.find(); err == nil && !own {
			d.miss()
			return nil
		}
	}
	// Its name is one that is deleted when replicas are looked for.
	dir := filepath.Join(d.path, ".try")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return cannot("written", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, ".try"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return cannot("written", err)
	}
	defer f.Close()
	want := bytes.Repeat([]byte(time.Now().Format(time.RFC3339Nano)+"\n"), 64)
	_, err = f.WriteAt(want, 0)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return nil // which is another trouble, with its own events
	}
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		return cannot("written", err)
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	is := make([]byte, len(want))
	if _, err := f.ReadAt(is, 0); err != nil {
		return cannot("read", err)
	}
	if !bytes.Equal(is, want) {
		return errors.New("it does not give back what was written")
	}
	return nil
}

// cannot says what is wrong without the name of the file that was tried.
func cannot(what string, err error) error {
	var at *fs.PathError
	if errors.As(err, &at) {
		err = at.Err
	}
	return fmt.Errorf("it cannot be %s: %w", what, err)
}

func (d *Disk) counters() counters {
	if d.stat == "" {
		return counters{}
	}
	b, err := os.ReadFile(d.stat)
	if err != nil {
		return counters{}
	}
	return parseCounters(string(b))
}
