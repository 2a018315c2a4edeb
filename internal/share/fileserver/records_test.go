package fileserver

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openRecords(t *testing.T, path string) *recordFile {
	t.Helper()
	f, err := openRecordFile(path)
	must(t, err)
	t.Cleanup(f.close)
	return f
}

func TestRecordFileSurvivesTornWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "records")
	for _, names := range [][]string{{"a"}, nil, {"b", "c"}, {"d"}} {
		must(t, openRecords(t, path).save(names))
		if got := openRecords(t, path).names; !slices.Equal(got, names) {
			t.Fatalf("read %q, want %q", got, names)
		}
	}
	_, err := openRecords(t, path).file.WriteAt([]byte("x"), headerBytes)
	must(t, err)
	if got, want := openRecords(t, path).names, []string{"b", "c"}; !slices.Equal(got, want) {
		t.Errorf("read %q after a torn write, want %q", got, want)
	}
}

// TestPersistRecords saves the state of a grace period in which one client has already reclaimed.
func TestPersistRecords(t *testing.T) {
	const reclaimed, waiting = "192.0.2.1-(1:a)", "192.0.2.2-(1:b)"
	long := "192.0.2.3-(600:" + strings.Repeat("c", 600) + ")"
	root := newRecoveryRoot(t, []string{reclaimed, long})
	for _, name := range []string{reclaimed, waiting} {
		must(t, os.Mkdir(filepath.Join(root, oldRecords, name), 0o700))
	}
	if got, want := persist(t, root), []string{reclaimed, waiting, long}; !slices.Equal(got, want) {
		t.Errorf("saved %q, want %q", got, want)
	}
}

func TestOneClientCannotDisplaceRecords(t *testing.T) {
	const idBytes = 2000
	record := func(address string, id int) string { return fmt.Sprintf("%s-(%d:%-[2]*[3]d)", address, idBytes, id) }
	names := []string{record("192.0.2.9", 0)}
	for id := range slotBytes / idBytes {
		names = append(names, record("192.0.2.1", id))
	}
	if saved := persist(t, newRecoveryRoot(t, names)); !slices.Contains(saved, names[0]) || len(saved) == len(names) {
		t.Errorf("saved %d of %d records, want a subset that includes the other client's record", len(saved), len(names))
	}
}

func newRecoveryRoot(t *testing.T, names []string) string {
	root := t.TempDir()
	must(t, writeRecords(root, names))
	return root
}

// persist saves the records in a RecoveryRoot once, and returns the names that a restart would read.
func persist(t *testing.T, root string) []string {
	path := filepath.Join(t.TempDir(), "records")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	must(t, persistRecords(ctx, root, openRecords(t, path)))
	return openRecords(t, path).names
}

func FuzzDecodeSlot(f *testing.F) {
	f.Add(encodeSlot(7, []string{"a", "b"}))
	f.Fuzz(func(t *testing.T, slot []byte) {
		sequence, names := decodeSlot(slot)
		if again, same := decodeSlot(encodeSlot(sequence, names)); again != sequence || !slices.Equal(same, names) {
			t.Errorf("slot %d with %q was decoded as slot %d with %q", sequence, names, again, same)
		}
	})
}
