package deploy

import (
	"context"
	"errors"
	"slices"
	"syscall"
)

// Monitors returns the names in the monitor map, and for each whether it is in the quorum.
func (a Admin) Monitors(ctx context.Context) (map[string]bool, error) {
	var status struct {
		Quorum []string `json:"quorum_names"`
		Monmap struct{ Mons []struct{ Name string } }
	}
	if err := a.JSON(ctx, &status, "ceph", "quorum_status"); err != nil {
		return nil, err
	}
	inQuorum := map[string]bool{}
	for _, m := range status.Monmap.Mons {
		inQuorum[m.Name] = slices.Contains(status.Quorum, m.Name)
	}
	return inQuorum, nil
}

// RemoveMonitor removes a monitor from the monitor map, and deletes the keys of the manager and the
// metadata server of the same name.
func (a Admin) RemoveMonitor(ctx context.Context, name string) error {
	for _, kind := range []string{Mgr, MDS} {
		err := a.Do(ctx, []string{"auth", "rm", Daemon{kind, name}.String()}, []string{kind, "fail", name})
		if err != nil {
			return err
		}
	}
	return a.Do(ctx, []string{"mon", "rm", name})
}

// OSDState is an OSD as Ceph sees it. An OSD that is not "in" is assigned no data.
type OSDState struct {
	Exists, Up, In bool
	UsedBytes      uint64
}

// Tree is the CRUSH hierarchy.
type Tree struct {
	// OSDs is keyed by name, such as "osd.3".
	OSDs map[string]OSDState
	// Parents maps the name of each bucket or OSD to the bucket that contains it.
	Parents map[string]string
	// NextOSD exceeds the number of every OSD.
	NextOSD uint32
}

// Tree reads the CRUSH hierarchy. It needs an active manager.
func (a Admin) Tree(ctx context.Context) (Tree, error) {
	var df struct {
		Nodes, Stray []struct {
			ID                 int
			Name, Type, Status string
			Reweight           float64
			UsedKiB            uint64 `json:"kb_used"`
			Children           []int
		}
	}
	if err := a.JSON(ctx, &df, "ceph", "osd", "df", "tree"); err != nil {
		return Tree{}, err
	}
	tree, parents := Tree{OSDs: map[string]OSDState{}, Parents: map[string]string{}}, map[int]string{}
	for _, n := range slices.Concat(df.Nodes, df.Stray) { // Parents precede their children.
		for _, child := range n.Children {
			parents[child] = n.Name
		}
		if tree.Parents[n.Name] = parents[n.ID]; n.ID >= 0 {
			tree.NextOSD = max(tree.NextOSD, uint32(n.ID)+1)
			tree.OSDs[n.Name] = OSDState{Exists: true, Up: n.Status == "up", In: n.Reweight > 0, UsedBytes: n.UsedKiB << 10}
		}
	}
	return tree, nil
}

// MoveHost moves a host's bucket to its zone.
func (a Admin) MoveHost(ctx context.Context, to Location) error {
	return a.Do(ctx, append([]string{"osd", "crush", "move", to.Host}, to.parents()...))
}

// DestroyBlocker returns the condition to wait for before an OSD is destroyed. It returns "" if
// destroying the OSD would leave the durability of all data unchanged.
func (a Admin) DestroyBlocker(ctx context.Context, osd string) (string, error) {
	var result destroyCheck
	err := a.JSON(ctx, &result, "ceph", "osd", "safe-to-destroy", osd)
	if errors.Is(err, syscall.EBUSY) || errors.Is(err, syscall.EAGAIN) {
		return destroyCheck{}.blocker(), nil
	}
	return result.blocker(), err
}

// destroyCheck is the output of "ceph osd safe-to-destroy" for one OSD.
type destroyCheck struct {
	Safe []int `json:"safe_to_destroy"`
	// Active lists the OSDs to which placement groups are still mapped.
	Active []int
}

func (c destroyCheck) blocker() string {
	switch {
	case len(c.Safe) == 1:
		return ""
	case len(c.Active) > 0:
		return "Ceph to move its placement groups to other disks"
	}
	return "all placement groups to be active and clean"
}
