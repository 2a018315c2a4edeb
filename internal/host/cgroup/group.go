package cgroup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nbddevice"
	"github.com/argon-cluster/argon/internal/host/procstat"
)

// Group is the cgroup of one process and its descendants. It is safe for concurrent use.
type Group struct {
	tree *Tree
	name string
	v2   *os.File // Used to start processes in the group.
}

// Limits are a group's resource limits. A zero value means unlimited, or the default weight.
type Limits struct {
	// CPUPercent is the CPU quota as a percentage of one CPU.
	CPUPercent uint32 `json:"cpu_percent,omitempty"`
	// CPUWeight ranges from 1 to 10000. The default is 100.
	CPUWeight   uint32 `json:"cpu_weight,omitempty"`
	MemoryBytes uint64 `json:"memory_bytes,omitempty"`
	// Pids is the maximum number of processes and threads.
	Pids uint32 `json:"pids,omitempty"`
}

// Create creates an empty group.
func (t *Tree) Create(name string) (*Group, error) {
	g := &Group{tree: t, name: name}
	for _, dir := range g.dirs() {
		if err := mkdir(dir); err != nil {
			return nil, err
		}
	}
	// The directory may be left from a frozen process with the same name.
	if err := ignoreNotExist(g.Thaw()); err != nil {
		return nil, err
	}
	if t.dirs.V2 != "" {
		var err error
		if g.v2, err = os.Open(filepath.Join(t.dirs.V2, name)); err != nil {
			return nil, fmt.Errorf("open cgroup: %w", err)
		}
	}
	return g, nil
}

func (g *Group) dirs() []string {
	dirs := g.tree.all()
	for i := range dirs {
		dirs[i] = filepath.Join(dirs[i], g.name)
	}
	return dirs
}

// Start calls the callback to launch a process in the group. The callback must use attr and must
// fork from the calling thread, which the caller must have locked with runtime.LockOSThread. The
// process is in the group from its first instruction.
func (g *Group) Start(attr *syscall.SysProcAttr, start func() error) error {
	if g.v2 != nil {
		attr.UseCgroupFD, attr.CgroupFD = true, int(g.v2.Fd())
	}
	// Cgroup v1 cannot clone into a cgroup, so move this thread there temporarily and let the child
	// inherit it.
	tid := strconv.Itoa(unix.Gettid())
	for controller, dir := range g.tree.dirs.V1 {
		if err := write(filepath.Join(dir, g.name), "tasks", tid); err != nil {
			return err
		}
		defer func() { _ = write(g.tree.homes[controller], "tasks", tid) }()
	}
	return start()
}

// Set applies the limits, skipping those that the host does not support.
func (g *Group) Set(l Limits) error {
	return g.writeLimits(append(limitFiles(l, g.tree.dirs, g.tree.cpu, g.tree.memory), pidsFiles(l, g.tree.dirs, g.tree.pids)...))
}

// SetCPU applies only the CPU limits.
func (g *Group) SetCPU(l Limits) error { return g.writeLimits(cpuFiles(l, g.tree.dirs, g.tree.cpu)) }

func (g *Group) writeLimits(files []limitFile) (errs error) {
	for _, f := range files {
		errs = errors.Join(errs, write(filepath.Join(f.dir, g.name), f.name, f.value))
	}
	return errs
}

// limitFile is a value to write to a cgroup interface file.
type limitFile struct{ dir, name, value string }

// cpuPeriod is the CPU quota period in microseconds.
const cpuPeriod = 100_000

// limitFiles returns the writes that apply the CPU and memory limits. Each limit goes to either the
// v1 or the v2 hierarchy, because a controller that is bound to v1 is not available in v2.
func limitFiles(l Limits, d Dirs, hasCPU, hasMemory bool) []limitFile {
	return append(cpuFiles(l, d, hasCPU), memoryFiles(l, d, hasMemory)...)
}

func cpuFiles(l Limits, d Dirs, has bool) []limitFile {
	number := func(n int64) string { return strconv.FormatInt(n, 10) }
	weight, quota := int64(cmp.Or(l.CPUWeight, 100)), uint64(l.CPUPercent)*cpuPeriod/100
	switch v1 := d.V1[cpu]; {
	case v1 != "":
		return []limitFile{
			{v1, "cpu.cfs_period_us", number(cpuPeriod)},
			{v1, "cpu.cfs_quota_us", limitValue(quota, "-1")},
			{v1, "cpu.shares", number(max(2, weight*1024/100))},
		}
	case has:
		most := limitValue(quota, "max")
		return []limitFile{{d.V2, "cpu.max", most + " " + number(cpuPeriod)}, {d.V2, "cpu.weight", number(weight)}}
	}
	return nil
}

func memoryFiles(l Limits, d Dirs, has bool) []limitFile {
	switch v1 := d.V1[memory]; {
	case v1 != "":
		return []limitFile{{v1, "memory.limit_in_bytes", limitValue(l.MemoryBytes, "-1")}}
	case has:
		return []limitFile{{d.V2, "memory.max", limitValue(l.MemoryBytes, "max")}}
	}
	return nil
}

func pidsFiles(l Limits, d Dirs, has bool) []limitFile {
	if !has {
		return nil
	}
	return []limitFile{{cmp.Or(d.V1[pidsController], d.V2), "pids.max", limitValue(uint64(l.Pids), "max")}}
}

// limitValue formats a limit. unlimited is the interface file's notation for the limit 0.
func limitValue(n uint64, unlimited string) string {
	if n == 0 {
		return unlimited
	}
	return strconv.FormatUint(n, 10)
}

// maxKillRounds bounds the number of passes that kill the processes in a v1 cgroup. Frozen tasks
// cannot fork, so one pass is enough unless freezing is slow.
const maxKillRounds = 100

// Kill kills every process in the group and in its sibling I/O cgroup (see ioGroup). That includes
// stopped processes, descendants and processes in the middle of a fork.
func (g *Group) Kill() error {
	return errors.Join(g.kill(), ignoreNotExist(g.ioGroup().kill()))
}

// ioGroup returns g's I/O group, a sibling cgroup without a memory limit. It exists in at most one
// hierarchy.
func (g *Group) ioGroup() *Group { return &Group{tree: g.tree, name: g.name + ioSuffix} }

func (g *Group) kill() error {
	if g.tree.dirs.V2 != "" {
		return write(filepath.Join(g.tree.dirs.V2, g.name), "cgroup.kill", "1")
	}
	dir := g.tree.anyDir()
	if dir == "" {
		return nil
	}
	dir = filepath.Join(dir, g.name)
	var err error
	for range maxKillRounds {
		if g.tree.dirs.V1[freezer] != "" {
			// Freeze the cgroup so that its tasks cannot fork. Ignore a failure, because a task
			// that cannot be frozen right now cannot fork either.
			_ = write(dir, "freezer.state", "FROZEN")
		}
		var pids []int
		if pids, err = processes(dir); err != nil {
			err = ignoreNotExist(err)
		}
		for _, pid := range pids {
			err = errors.Join(err, ignoreESRCH(unix.Kill(pid, unix.SIGKILL)))
		}
		if g.tree.dirs.V1[freezer] != "" {
			err = errors.Join(err, ignoreNotExist(write(dir, "freezer.state", "THAWED")))
		}
		if len(pids) == 0 || err != nil {
			return err
		}
	}
	return nil // Every process has been signaled, but some are slow to exit.
}

func ignoreESRCH(err error) error {
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

func ignoreNotExist(err error) error {
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return err
}

// DevicesVariable is the name of an environment variable whose value is an owner tag. A process
// marks each NBD device that it attaches with this tag. Release uses the tag to find and detach
// those devices. A process without the variable must not attach NBD devices, because they would
// never be detached.
const DevicesVariable = "ARGON_DEVICES"

// Devices returns the value for DevicesVariable, which is unique to this group on the host.
func (g *Group) Devices() string { return filepath.Join(filepath.Base(g.tree.anyDir()), g.name) }

// Release detaches the NBD devices of the group's processes. A killed process that is blocked on an
// unresponsive device cannot exit until the device is detached.
func (g *Group) Release() error { return nbddevice.Release(g.Devices()) }

const (
	// destroyTimeout bounds the wait for killed processes to exit. A process blocked in the kernel,
	// for example on disk I/O, exits only when the operation completes.
	destroyTimeout = 10 * time.Second
	pollInterval   = time.Millisecond
)

// Destroy kills the group's processes, waits until they have exited, releases their devices and
// removes the group.
func (g *Group) Destroy() error {
	if g.v2 != nil {
		defer g.v2.Close()
	}
	for began := time.Now(); ; {
		// A process that has just exited prevents removal of the directory for a moment. If removal
		// keeps failing without a live process, the next group with this name reuses the directory.
		if g.remove() || time.Since(began) > removeTimeout && g.empty() {
			return g.Release()
		}
		if time.Since(began) > destroyTimeout {
			return fmt.Errorf("processes in cgroup %s did not exit within %v", g.name, destroyTimeout)
		}
		if err := ignoreNotExist(g.Kill()); err != nil {
			return err
		}
		if err := g.Release(); err != nil {
			return err
		}
		time.Sleep(pollInterval)
	}
}

// remove removes the group's directories and reports whether all are gone.
func (g *Group) remove() bool {
	all := g.walkDelegated((*os.Root).Remove) == nil
	for _, dir := range append(g.dirs(), g.ioGroup().dirs()...) {
		err := os.Remove(dir)
		all = all && (err == nil || errors.Is(err, os.ErrNotExist))
	}
	return all
}

// empty reports whether the group has no live processes.
func (g *Group) empty() bool {
	for _, dir := range append(g.dirs(), g.ioGroup().dirs()...) {
		pids, err := processes(dir)
		if ignoreNotExist(err) != nil || slices.ContainsFunc(pids, isAlive) {
			return false
		}
	}
	threads, err := g.delegatedThreads()
	return err == nil && !slices.ContainsFunc(threads, isAlive)
}

// isAlive reports whether a process exists and is not a zombie.
func isAlive(pid int) bool {
	status, err := procstat.StatusOf(pid)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist) && !errors.Is(err, unix.ESRCH)
	}
	return !status.State.Exited()
}

// processes returns the PIDs in the cgroup at dir, excluding its child cgroups.
func processes(dir string) ([]int, error) { return readIDs(dir, "cgroup.procs") }

// readIDs reads a cgroup interface file that lists process or thread IDs.
func readIDs(dir, name string) ([]int, error) {
	data, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		return nil, fmt.Errorf("list cgroup processes: %w", err)
	}
	return parseIDs(data), nil
}

func mkdir(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("create cgroup: %w", err)
	}
	return nil
}

// write writes a cgroup interface file with a single write call, as the kernel requires.
func write(dir, name, value string) error {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(value)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return fmt.Errorf("write cgroup file: %w", err)
	}
	return nil
}

// removeTimeout is how long Destroy keeps trying to remove a group that has no live processes.
const removeTimeout = time.Second
