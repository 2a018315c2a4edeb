// Package cgroup manages the cgroups of a server's workloads. Each process and its descendants get
// their own cgroup under a common parent.
//
// The package discovers the hierarchies in which this process may create cgroups, kills the
// processes in a cgroup and applies limits. Address filtering is in package loopback. The agent
// chooses the limits, and the supervisor decides when to kill.
//
// Cgroup v2 is used where available, and v1 for controllers that are only available there, because
// many hosts mount both. If neither is writable, no cgroups are used and Describe gives the reason.
package cgroup

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Names of the cgroup controllers in use.
const (
	cpu            = "cpu"
	memory         = "memory"
	pidsController = "pids"
	freezer        = "freezer" // cgroup v1 only
)

// Options configures Open.
type Options struct {
	// Name identifies the server on this host. Open uses it to find the cgroups and leftover
	// processes of a previous run.
	Name string
	// Mounts and Self override the contents of /proc/self/mountinfo and /proc/self/cgroup. If a
	// field is empty, the real file is read.
	Mounts, Self string
}

// ServerName returns a cgroup name, unique on this host, for the server that uses the directory
// dir.
func ServerName(dir string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(dir)) // Hash writes never fail.
	return fmt.Sprintf("argon-%016x", h.Sum64())
}

// Dirs holds the cgroup directories of a Tree. Another process can pass these directories to Join
// in order to kill the tree's processes.
type Dirs struct {
	// V2 is empty if cgroup v2 is not used.
	V2 string `json:"v2,omitempty"`
	// V1 maps each cgroup v1 controller to its directory.
	V1 map[string]string `json:"v1,omitempty"`
}

// Tree is the parent cgroup of the per-process groups. It is safe for concurrent use.
type Tree struct {
	dirs Dirs
	// homes maps each cgroup v1 controller to the cgroup that this process itself belongs to.
	homes map[string]string
	// cpu, memory and pids report which controllers are available.
	cpu, memory, pids bool
	reason            string
	lock              *os.File
}

// Open creates the server's cgroup tree, or takes over a tree that an earlier supervisor left
// behind. It kills any processes that remain in the tree. Without their supervisor, nothing would
// stop those processes when the server's lease expires.
func Open(o Options) (*Tree, error) {
	own, err := find(o)
	if err != nil {
		return nil, err
	}
	t := &Tree{reason: "no cgroup file system is mounted"}
	if own.v2 == "" && len(own.v1) == 0 {
		return t, nil
	}
	if err := t.create(own, o.Name); err != nil {
		return nil, err
	}
	if err := t.sweep(); err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// Clean kills the processes and removes the cgroups that the named server left on this host. That
// server must have been stopped permanently.
func Clean(name string) error {
	own, err := find(Options{})
	if err != nil {
		return err
	}
	t := Join(Dirs{V1: map[string]string{}})
	if dir := filepath.Join(own.v2, name); own.v2 != "" && isDir(dir) {
		t.dirs.V2 = dir
	}
	for controller, parent := range own.v1 {
		if dir := filepath.Join(parent, name); isDir(dir) {
			t.dirs.V1[controller] = dir
		}
	}
	defer t.Close()
	return t.sweep()
}

func isDir(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.IsDir()
}

// find returns the cgroups that this process belongs to.
func find(o Options) (groups, error) {
	for _, f := range []struct {
		into *string
		path string
	}{{&o.Mounts, "/proc/self/mountinfo"}, {&o.Self, "/proc/self/cgroup"}} {
		if *f.into == "" {
			data, err := os.ReadFile(f.path)
			if err != nil {
				return groups{}, fmt.Errorf("discover cgroups: %w", err)
			}
			*f.into = string(data)
		}
	}
	return ownGroups(parseMounts(o.Mounts), parseSelf(o.Self)), nil
}

// Join returns a handle to another process's tree, for killing the processes in it.
func Join(d Dirs) *Tree { return &Tree{dirs: d} }

// create creates the parent cgroups in every hierarchy that permits it. A second server
// accidentally started with the same name gets separate cgroups, so that it does not kill the
// processes of the first.
func (t *Tree) create(own groups, name string) error {
	for {
		*t = Tree{dirs: Dirs{V1: map[string]string{}}, homes: map[string]string{}}
		t.createV2(own.v2, name)
		for _, controller := range []string{cpu, memory, pidsController, freezer} {
			t.createV1(own.v1[controller], controller, name)
		}
		dir := t.anyDir()
		if dir == "" {
			return nil
		}
		lock, err := os.Open(dir)
		if err != nil {
			return fmt.Errorf("open parent cgroup: %w", err)
		}
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			t.lock = lock
			return nil
		}
		_ = lock.Close()
		if !errors.Is(err, unix.EWOULDBLOCK) || strings.Contains(name, ".") {
			return fmt.Errorf("lock cgroup %s: %w", dir, err)
		}
		name = fmt.Sprintf("%s.%d", name, os.Getpid())
	}
}

// anyDir returns one of the tree's directories, or "" if it has none.
func (t *Tree) anyDir() string {
	return cmp.Or(t.dirs.V2, t.dirs.V1[freezer], t.dirs.V1[memory], t.dirs.V1[cpu], t.dirs.V1[pidsController])
}

// createV2 creates the v2 parent cgroup and enables the available controllers for its children.
func (t *Tree) createV2(own, name string) {
	if own == "" {
		return
	}
	dir := filepath.Join(own, name)
	if err := mkdir(dir); err != nil {
		t.reason = err.Error()
		return
	}
	if _, err := os.Stat(filepath.Join(dir, "cgroup.kill")); err != nil {
		t.reason = "cgroup v2 lacks cgroup.kill (requires Linux 5.14 or later)"
		_ = os.Remove(dir)
		return
	}
	t.dirs.V2 = dir
	if !hasController(own, cpu) && !hasController(own, memory) && !hasController(own, pidsController) {
		return
	}
	if err := moveToLeaf(own, name); err != nil {
		t.reason = err.Error()
		return
	}
	for controller, has := range t.limiters() {
		if !hasController(own, controller) {
			continue
		}
		if err := write(own, "cgroup.subtree_control", "+"+controller); err != nil {
			t.reason = err.Error()
			continue
		}
		*has = write(dir, "cgroup.subtree_control", "+"+controller) == nil
	}
	_ = write(leafOf(own, name), "cpu.weight", daemonWeight) // There may be no leaf, or no cpu controller.
}

// daemonWeight is the CPU weight of the supervisor and the daemon, while all workloads together have 100. Busy guests
// must not delay the renewal of the lease, or the disk requests of other guests.
const daemonWeight = "1000"

func leafOf(own, name string) string { return filepath.Join(own, name+"-daemon") }

// limiters maps the name of each cgroup controller that enforces limits to the field of t that
// records whether the controller is available.
func (t *Tree) limiters() map[string]*bool {
	return map[string]*bool{cpu: &t.cpu, memory: &t.memory, pidsController: &t.pids}
}

// moveToLeaf moves this process into a new child of its own cgroup. It fails if the cgroup contains
// other processes.
//
// The move is needed because a cgroup v2 can enable controllers for its children only if it has no
// processes itself. Without the move, the kernel would still allow enabling the cpu controller, but
// would then refuse to add processes to the children. The root cgroup is exempt from this rule.
func moveToLeaf(own, name string) error {
	if _, err := os.Stat(filepath.Join(own, "cgroup.type")); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	pids, err := processes(own)
	if err != nil {
		return err
	}
	if !slices.Equal(pids, []int{os.Getpid()}) {
		return fmt.Errorf("cannot enable cgroup v2 controllers: cgroup %s contains other processes", own)
	}
	leaf := leafOf(own, name)
	if err := mkdir(leaf); err != nil {
		return err
	}
	return write(leaf, "cgroup.procs", fmt.Sprint(os.Getpid()))
}

// createV1 creates the parent cgroup for one v1 controller.
func (t *Tree) createV1(own, controller, name string) {
	limits := t.limiters()[controller]
	if own == "" || limits != nil && *limits {
		return
	}
	dir := filepath.Join(own, name)
	if err := mkdir(dir); err != nil {
		t.reason = err.Error()
		return
	}
	t.dirs.V1[controller], t.homes[controller] = dir, own
	if limits != nil {
		*limits = true
	}
}

// Dirs returns the tree's directories.
func (t *Tree) Dirs() Dirs { return t.dirs }

// Close removes the tree, which must no longer contain any groups.
func (t *Tree) Close() {
	if t.lock != nil {
		_ = t.lock.Close()
	}
	for _, dir := range t.all() {
		_ = os.Remove(dir)
	}
}

// Limits reports which limits can be set.
func (t *Tree) Limits() (processors, memory bool) { return t.cpu, t.memory }

// Usable reports whether any cgroup hierarchy is available.
func (t *Tree) Usable() bool { return t.anyDir() != "" }

// Describe returns a one-line summary of the mechanisms used to kill and limit processes.
func (t *Tree) Describe() string {
	var kill string
	switch {
	case t.dirs.V2 != "":
		kill = "cgroup v2"
	case t.Usable():
		kill = "cgroup v1"
	default:
		return "process groups, no limits: " + t.reason
	}
	var limits []string
	for _, l := range []struct {
		name string
		has  bool
	}{{"processors", t.cpu}, {"memory", t.memory}, {"processes", t.pids}} {
		if l.has {
			limits = append(limits, l.name)
		}
	}
	switch {
	case len(limits) == 0 && t.reason != "":
		return kill + ", no limits: " + t.reason
	case len(limits) == 0:
		return kill + ", no limits: controllers unavailable"
	}
	return kill + ", limits on " + strings.Join(limits, ", ")
}

// all returns the tree's directories, with the v2 directory first.
func (t *Tree) all() []string {
	var dirs []string
	if t.dirs.V2 != "" {
		dirs = append(dirs, t.dirs.V2)
	}
	return slices.AppendSeq(dirs, maps.Values(t.dirs.V1))
}

// sweep kills the processes and removes the groups left by an earlier process.
func (t *Tree) sweep() error {
	if err := ignoreNotExist(t.KillAll()); err != nil {
		return fmt.Errorf("kill leftover processes: %w", err)
	}
	var names []string
	for _, dir := range t.all() {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return fmt.Errorf("list leftover cgroups: %w", err)
		}
		for _, e := range entries {
			if name := strings.TrimSuffix(e.Name(), ioSuffix); e.IsDir() && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	for _, name := range names {
		g := &Group{tree: t, name: name}
		if err := g.Destroy(); err != nil {
			return fmt.Errorf("kill leftover process: %w", err)
		}
	}
	return nil
}

// KillAll kills every process in every group of the tree, and then undoes Tree.Freeze. Under cgroup
// v1, a frozen process exits only once it is thawed.
func (t *Tree) KillAll() error {
	if err := t.killGroups(); err != nil {
		return err
	}
	return t.Thaw()
}

func (t *Tree) killGroups() error {
	if t.dirs.V2 != "" {
		return write(t.dirs.V2, "cgroup.kill", "1")
	}
	return t.eachGroup((*Group).Kill)
}

// eachGroup calls do for every group of the tree, and returns all errors.
func (t *Tree) eachGroup(do func(*Group) error) error {
	dir := t.anyDir()
	if dir == "" {
		return nil
	}
	entries, errs := os.ReadDir(dir)
	for _, e := range entries {
		if e.IsDir() {
			errs = errors.Join(errs, do(&Group{tree: t, name: e.Name()}))
		}
	}
	return errs
}
