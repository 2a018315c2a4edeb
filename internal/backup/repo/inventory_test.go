package repo

import (
	"errors"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// hide deletes the objects whose names have one of the prefixes, until reveal is called.
func hide(t *testing.T, r *Repository, prefixes ...string) (reveal func()) {
	hidden := map[string][]byte{}
	for _, prefix := range prefixes {
		dir, _, _ := strings.Cut(prefix, "/")
		objects, err := r.objects(t.Context(), dir)
		check(t, err)
		for _, o := range objects {
			if strings.HasPrefix(o.Name, prefix) {
				hidden[o.Name] = must(r.backend.Get(t.Context(), o.Name, math.MaxInt, nil))
				check(t, r.backend.Delete(t.Context(), o.Name))
			}
		}
	}
	return func() {
		for name, data := range hidden {
			check(t, r.backend.Put(t.Context(), name, data))
		}
	}
}

func TestPruneSparesMissingBackups(t *testing.T) {
	id, data := newID(), []byte("data")
	for name, missing := range map[string][]string{
		"all manifests":               {backupsDir},
		"one manifest":                {manifestName(id)},
		"all manifests and inventory": {backupsDir, "inventory"},
		"one manifest and inventory":  {manifestName(id), "inventory"},
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := newRepository(t)
			incremental(t, r, nil, []byte("other"))
			b := must(backUp(t.Context(), r, id, WriteOptions{}, sourceOf(data)))
			reveal := hide(t, r, missing...)
			if result, err := r.Prune(t.Context(), PruneOptions{}); err == nil && !result.NewInventory {
				t.Error("the prune reported no problem")
			}
			reveal()
			must(r.Prune(t.Context(), PruneOptions{}))
			expectContent(t, r, b, data)
		})
	}
}

// A repository from before the inventory gets one from its first prune.
func TestMissingBackupIsDamagedUntilRemoved(t *testing.T) {
	r, _ := newRepository(t)
	id := incremental(t, r, nil, []byte("data")).GetId()
	hide(t, r, "inventory")
	must(r.Prune(t.Context(), PruneOptions{}))
	hide(t, r, backupsDir)
	if _, unreadable, _ := r.List(t.Context()); len(unreadable) != 1 || verify(t, r).Damaged[id] == nil {
		t.Error("a listing or a verification ignores the missing manifest")
	}
	if result := must(r.Prune(t.Context(), PruneOptions{Remove: []string{id}})); result.StoredBytes != 0 {
		t.Errorf("%d bytes remain after the backup was removed", result.StoredBytes)
	}
}

func TestInventoryGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := newRepository(t)
		kept, early, late := incremental(t, r, nil, []byte("a")), newID(), newID()
		for _, id := range []string{early, late} {
			must(backUp(t.Context(), r, id, WriteOptions{}, sourceOf([]byte(id))))
		}
		expectPrune := func(when string, frees bool, remove ...string) {
			time.Sleep(time.Hour)
			result := must(r.Prune(t.Context(), PruneOptions{Remove: remove, InventoryGrace: 2 * time.Hour}))
			if (result.FreedBytes > 0) != frees || result.NewInventory == frees {
				t.Errorf("%s: got %+v, want freed chunks = %v", when, result, frees)
			}
		}
		expectPrune("in a new repository", true, early)
		hide(t, r, "inventory", manifestName(late))
		expectPrune("without an inventory", false)
		expectPrune("during the grace period", false)
		expectPrune("after the grace period", true)
		expectContent(t, r, kept, []byte("a"))
	})
}

func TestVanishedBackupIsDamaged(t *testing.T) {
	r, b := newRepository(t)
	removed, vanished := incremental(t, r, nil, []byte("a")).GetId(), incremental(t, r, nil, []byte("b")).GetId()
	check(t, r.Remove(t.Context(), removed))
	check(t, errors.Join(b.Delete(t.Context(), manifestName(vanished)), b.Delete(t.Context(), entryName(vanished))))
	check(t, r.Expect(t.Context(), []string{removed, vanished}))
	if got := verify(t, r).Damaged; len(got) != 1 || got[vanished] == nil {
		t.Errorf("damaged backups = %v, want only %s", got, vanished)
	}
}
