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
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/luks"
)

// Disk represents a directory that stores replicas, and tracks the health of the underlying device.
// A probe writes and reads a small file every few seconds. Between probes, the device's I/O
// counters are monitored. Disk is safe for concurrent use.
type Disk struct {
	path string
	// entry is this disk's entry in the server's list of added disks. It is empty for the server's
	// main disk, which is not in that list.
	entry          diskEntry
	device         uint64 // device number of the file system
	hardware       hardware
	encrypted      bool
	checksumErrors atomic.Uint64
	// peerLatency returns the service time of the fastest other disk on this server, or 0 if there
	// is none.
	peerLatency func() time.Duration
	// The mark field is the path of a marker file, which exists if the disk's path is supposed to
	// be a mount point. An unmounted disk leaves an empty directory behind, and without the marker
	// that directory would be mistaken for the disk. The parent field is the directory that
	// contains both the disk's path and the marker.
	parent, mark string
	// stat is the path of the device's I/O statistics, or empty if there are none.
	stat string
	log  *slog.Logger
	// The suspend callback stops the use of the disk's replicas, and the resume callback restarts
	// it.
	suspend, resume func()
	// hasWaiters reports whether a request has been waiting for the disk since before the previous
	// call to hasWaiters.
	hasWaiters func() bool
	// used reports whether a replica store was opened on the disk.
	used bool

	mu      sync.Mutex
	problem string
	missing bool // stays set until the daemon restarts
	// failedAt is when a replica last had an I/O error on the disk. The failing field holds the
	// SMART failure message, if any.
	failedAt time.Time
	failing  string
	latency  latencyTracker
	growth   growth
}

const (
	// diskTick is the interval between samples of the device's counters, and probeInterval the
	// interval between probes.
	diskTick      = 250 * time.Millisecond
	probeInterval = 5 * time.Second
	// errorQuarantine is how long a disk stays unused after an I/O error, even if it passes its
	// probes.
	errorQuarantine = 24 * time.Hour
)

// OpenDisk opens the disk at path, which is inside the server's directory. If the disk used to be
// mounted and no longer is, OpenDisk does not return an error. The disk's health state reports the
// problem instead.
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
		err = os.WriteFile(d.mark, []byte("volumes is a separate file system; Argon stores nothing there while it is not mounted\n"), 0o600)
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	case err == nil && !own:
		d.markUnmounted()
	}
	if err != nil {
		return nil, fmt.Errorf("save the mount state of %s: %w", d.path, err)
	}
	d.identify(device)
	return d, nil
}

func newDisk(path string, log *slog.Logger) *Disk {
	return &Disk{
		path: path, log: log, peerLatency: func() time.Duration { return 0 },
		suspend: func() {}, resume: func() {}, hasWaiters: func() bool { return false },
	}
}

// identify looks up the disk's device in sysfs.
func (d *Disk) identify(device uint64) {
	d.device = device
	if _, err := os.Stat(sysfsDir(device)); err == nil {
		d.stat, d.hardware = filepath.Join(sysfsDir(device), "stat"), hardwareOf(sysfsDir(device))
		d.encrypted = luks.Encrypts(sysfsDir(device))
	}
}

// Name returns the disk's name on its server.
func (d *Disk) Name() string { return cmp.Or(d.entry.Name, record.MainDisk) }

// RecordIOError records that a replica had an I/O error on the disk. A probe would not detect this,
// because most of a disk with bad sectors still works.
func (d *Disk) RecordIOError() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failedAt = time.Now()
}

// SetHooks registers three callbacks. The first suspends the use of the disk's replicas when the
// disk hangs, and the second resumes their use afterwards. The third reports whether any request
// has been waiting for the disk ever since the previous call of that callback. SetHooks must be
// called before Run.
func (d *Disk) SetHooks(suspend, resume func(), hasWaiters func() bool) {
	d.suspend, d.resume, d.hasWaiters, d.used = suspend, resume, hasWaiters, true
}

// Path returns the disk's directory.
func (d *Disk) Path() string { return d.path }

// find returns the device number of the disk's path. The boolean result reports whether the path is
// a mount point, that is, whether its device differs from the parent directory's.
func (d *Disk) find() (device uint64, own bool, err error) {
	var at, above unix.Stat_t
	if err := errors.Join(unix.Stat(d.path, &at), unix.Stat(d.parent, &above)); err != nil {
		return 0, false, fmt.Errorf("determine file system of %s: %w", d.path, err)
	}
	return at.Dev, at.Dev != above.Dev, nil
}

func (d *Disk) markUnmounted() {
	d.MarkMissing(fmt.Sprintf("the disk is no longer mounted: "+
		"mount it and restart the server or, if it is permanently gone, delete %s before restarting",
		d.mark))
}

// MarkMissing takes the disk out of use until the daemon restarts, for the given reason.
func (d *Disk) MarkMissing(why string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.missing, d.problem = true, why
}

// State returns the disk's current state.
func (d *Disk) State() *argonv1.Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	problem := cmp.Or(d.problem, d.failing)
	if time.Since(d.failedAt) < errorQuarantine {
		problem = cmp.Or(problem, "the disk returned an I/O error")
	}
	if d.latency.slow {
		problem = cmp.Or(problem, "the disk responds much more slowly than usual")
	}
	return &argonv1.Disk{
		Id: d.entry.ID, Name: d.entry.Name, Class: d.entry.Class, Path: d.path, Problem: problem,
		Hardware: cmp.Or(d.hardware.String(), d.entry.Hardware), ChecksumErrors: d.checksumErrors.Load(),
		Encrypted: d.encrypted || d.entry.Volume != "", KeyId: string(d.entry.Volume),
	}
}

// CountChecksumErrors adds to the number of pages that the disk has returned with wrong data.
func (d *Disk) CountChecksumErrors(n uint64) { d.checksumErrors.Add(n) }

// set records the result of a probe. An empty problem means that the disk is healthy.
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
		d.log.Info("disk recovered", "path", d.path)
	default:
		d.log.Error("disk is unhealthy", "path", d.path, "problem", problem)
	}
}

// Missing reports whether the disk has been marked missing.
func (d *Disk) Missing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.missing
}

// Run monitors the disk until ctx is done. Run does not wait for a hung health probe, because the
// probe may never return. Abandoning the probe is safe, because it touches only its own file.
func (d *Disk) Run(ctx context.Context) error {
	var (
		w     diskWatch
		tried chan error // result of the running probe; nil if there is none
	)
	for {
		counted, fellows := d.counters(), d.peerLatency()
		w.observe(time.Now(), diskSample{counted, d.hasWaiters()})
		d.mu.Lock()
		d.latency.observe(time.Now(), counted, fellows)
		d.mu.Unlock()
		if w.due() {
			w.begin()
			tried = make(chan error, 1)
			go func() { tried <- d.probe() }()
		}
		if w.hangs() {
			d.suspend()
			d.set("the disk is not responding")
		}
		select {
		case err := <-tried:
			tried = nil
			w.end()
			d.recordProbe(err)
		case <-time.After(backoff.UntilNextTick(diskTick)):
		case <-ctx.Done():
			return nil
		}
	}
}

func (d *Disk) recordProbe(err error) {
	d.resume()
	if err != nil {
		d.set(err.Error())
		return
	}
	d.set("")
}

// probe writes a small file, syncs it and reads it back from the disk.
func (d *Disk) probe() error {
	if err := d.entry.present(); errors.Is(err, errGone) {
		d.MarkMissing(err.Error())
		return nil
	}
	if _, err := os.Stat(d.mark); err == nil {
		if _, own, err := d.find(); err == nil && !own {
			d.markUnmounted()
			return nil
		}
	}
	// Give the probe directory a name that the replica scan treats as temporary. If the directory
	// is left behind, that scan deletes it.
	dir := filepath.Join(d.path, ".try")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return probeError("written", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, ".try"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return probeError("written", err)
	}
	defer f.Close()
	want := bytes.Repeat([]byte(time.Now().Format(time.RFC3339Nano)+"\n"), 64)
	_, err = f.WriteAt(want, 0)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return nil // A full disk is a separate condition with its own events.
	}
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		return probeError("written", err)
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	is := make([]byte, len(want))
	if _, err := f.ReadAt(is, 0); err != nil {
		return probeError("read", err)
	}
	if !bytes.Equal(is, want) {
		return errors.New("the disk returned different data than was written")
	}
	return nil
}

// probeError returns a probe failure without the name of the probe file.
func probeError(what string, err error) error {
	if at, ok := errors.AsType[*fs.PathError](err); ok {
		err = at.Err
	}
	return fmt.Errorf("the disk cannot be %s: %w", what, err)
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
