package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// The init system of a container needs a cgroup v2 subtree that it can write to (https://systemd.io/CGROUP_DELEGATION).
// That subtree is a child of the container's Group. The container cannot change the Group's limits, and freezing or
// killing the Group covers the subtree. The subtree has no controllers, because the Group itself has processes.

const (
	delegatedName = "delegated"
	// The limits on the subtree bound kernel memory, and the time that fencing takes to inspect it.
	maxDelegatedDepth, maxDelegatedGroups = "32", "1024"
)

// Delegate creates the subtree of this process's Group if necessary, gives it to a user and the group with the same ID,
// and opens its directory.
func Delegate(owner int) (*os.File, error) {
	own, err := find(Options{})
	if err != nil {
		return nil, err
	}
	if group := os.Getenv(DevicesVariable); group == "" || !strings.HasSuffix(own.v2, group) {
		return nil, errors.New("the server cannot create cgroups of version 2, which a system container needs")
	}
	dir := filepath.Join(own.v2, delegatedName)
	err = errors.Join(mkdir(dir), write(dir, "cgroup.max.depth", maxDelegatedDepth), write(dir, "cgroup.max.descendants", maxDelegatedGroups))
	for _, name := range []string{".", "cgroup.procs", "cgroup.threads", "cgroup.subtree_control"} {
		err = errors.Join(err, os.Chown(filepath.Join(dir, name), owner, owner))
	}
	if err != nil {
		return nil, fmt.Errorf("delegate cgroup: %w", err)
	}
	return os.Open(dir)
}

// walkDelegated calls visit for each cgroup in g's subtree, if there is one. Children come before their parent.
func (g *Group) walkDelegated(visit func(parent *os.Root, name string) error) error {
	if g.tree.dirs.V2 == "" {
		return nil
	}
	root, err := os.OpenRoot(filepath.Join(g.tree.dirs.V2, g.name))
	if err != nil {
		return ignoreNotExist(err)
	}
	defer root.Close()
	return walk(root, delegatedName, visit)
}

// walk opens one directory at a time, because the container chooses the names, and a path can exceed PATH_MAX.
func walk(parent *os.Root, name string, visit func(parent *os.Root, name string) error) error {
	dir, err := parent.OpenRoot(name)
	if err != nil {
		return ignoreNotExist(err)
	}
	defer dir.Close()
	listing, err := dir.Open(".")
	if err != nil {
		return ignoreNotExist(err)
	}
	entries, err := listing.ReadDir(0)
	_ = listing.Close()
	for _, e := range entries {
		if e.IsDir() {
			err = errors.Join(err, walk(dir, e.Name(), visit))
		}
	}
	return errors.Join(err, ignoreNotExist(visit(parent, name)))
}

// delegatedThreads returns the IDs of all threads in g's subtree. A threaded cgroup cannot list its processes.
func (g *Group) delegatedThreads() (ids []int, _ error) {
	err := g.walkDelegated(func(parent *os.Root, name string) error {
		data, err := parent.ReadFile(name + "/cgroup.threads")
		ids = append(ids, parseIDs(data)...)
		return err
	})
	return ids, err
}

func parseIDs(data []byte) (ids []int) {
	for field := range strings.FieldsSeq(string(data)) {
		if id, err := strconv.Atoi(field); err == nil && id > 0 {
			ids = append(ids, id)
		}
	}
	return ids
}
