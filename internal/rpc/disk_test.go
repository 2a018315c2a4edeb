package rpc

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// lying adds a volume of 10 GiB that is in sync on some disks, written SERVER/DISK.
func lying(st *catalog.State, name string, disks ...string) *argonv1.Volume {
	v := &argonv1.Volume{Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: 10 << 30, Epoch: 1, DesiredReplicas: uint32(len(disks))}
	for i, at := range disks {
		server, disk, _ := strings.Cut(at, "/")
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: server, Disk: disk, State: inSync})
	}
	st.Volumes.Put(name, v)
	return v
}

// withDisks gives a server disks that have so many GiB free, of 100: main, d1 and so on.
func withDisks(st *catalog.State, id string, free ...uint64) *argonv1.Server {
	s, usage := st.Servers.Get(id), &argonv1.Usage{}
	s.Capacity, s.Used = &argonv1.Resources{}, &argonv1.Resources{}
	for i, gib := range free {
		d := &argonv1.Disk{Path: "/volumes"}
		if i > 0 {
			d.Name = fmt.Sprint("d", i)
		}
		s.Disks = append(s.Disks, d)
		usage.Disks = append(usage.Disks, &argonv1.DiskUsage{Name: record.DiskName(d), FreeBytes: gib << 30, TotalBytes: 100 << 30})
		s.Capacity.DiskBytes += 100 << 30
		s.Used.DiskBytes += (100 - gib) << 30
	}
	st.Usage.Put(id, usage)
	return s
}

// Three volumes of 10 GiB leave d1 of server a. Each disk has a reserve of 5.
func TestVolumesLeaveADiskTogether(t *testing.T) {
	for name, c := range map[string]struct {
		here, there []uint64
		another     bool // d2 is being emptied of one more
		stuck       int
	}{
		"room for all":              {here: []uint64{36, 70}},
		"for each, and not for all": {here: []uint64{26, 70}, stuck: 1},
		"on two disks":              {here: []uint64{26, 70, 16}},
		"on two servers":            {here: []uint64{26, 70}, there: []uint64{16}},
		"for one on another server": {here: []uint64{0, 70}, there: []uint64{16}, stuck: 2},
		"another disk was first":    {here: []uint64{36, 70, 90}, another: true, stuck: 1},
	} {
		st := servers("a", "b")
		s := withDisks(st, "a", c.here...)
		withDisks(st, "b", c.there...)
		for _, v := range []string{"u", "v", "w"} {
			lying(st, v, "a/d1")
		}
		if s.Disks[1].Leaving = true; c.another {
			s.Disks[2].Leaving = true
			lying(st, "x", "a/d2")
		}
		for range 2 { // to ask changes nothing
			if got := stranded(st.Relink(), s, s.GetDisks()[1]); len(got) != c.stuck {
				t.Errorf("%s: no place for %v, want %d", name, got, c.stuck)
			}
		}
	}
}

func TestWhatADiskWouldTakeAlong(t *testing.T) {
	st := servers("a", "b")
	s := withDisks(st, "a", 50, 50)
	withDisks(st, "b", 50, 50, 50).Disks[2].Problem = "it burns"
	lying(st, "alone", "a/d1")
	lying(st, "away", "a/d1", "c/main")
	lying(st, "bad", "a/d1", "b/d2")
	lying(st, "behind", "a/d1", "b/main").Replicas[1].State = outOfSync
	lying(st, "stale", "a/d1", "b/main").Replicas[0].State = outOfSync
	lying(st, "three", "a/d1", "b/main", "b/d1")
	lying(st, "two", "a/d1", "b/main")
	lying(st, "within", "a/d1", "a/main")
	var got []string
	for _, d := range diskViews(st.Relink(), s) {
		got = append(got, fmt.Sprint(d.GetReplicas(), d.GetVolumesLostOnFailure(), d.GetVolumesLeftWithOneReplica()))
	}
	if want := []string{"1 [] [within]", "8 [alone away bad behind] [two within]"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDiskThatFillsUp(t *testing.T) {
	for daily, want := range map[uint64]string{
		0: "", 2 << 30: "", 3 << 30: "disk d1 on server a is full within 10 days", 50 << 30: "disk d1 on server a is full within 1 day",
	} {
		st := servers("a", "b", "c")
		withDisks(st, "a", 1, 28)
		st.Usage.Get("a").Disks[1].DailyBytes = daily
		if got, _, _ := strings.Cut(strings.Join(warnings(st), "; "), " if it goes on"); got != want {
			t.Errorf("%d a day: %q, want %q", daily, got, want)
		}
	}
}
