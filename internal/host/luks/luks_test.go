package luks

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// The operations on a header work on a file, without dm-crypt.
func TestKeyLifecycle(t *testing.T) {
	ctx, device, v, old, next := t.Context(), filepath.Join(t.TempDir(), "disk"), NewVolume(), NewKey(), NewKey()
	must(t, os.WriteFile(device, nil, 0o600))
	must(t, os.Truncate(device, 2*HeaderBytes))
	must(t, v.format(ctx, device, DiskLabel, old))
	if Probe(ctx, device, DiskLabel) != v || Probe(ctx, device, DataLabel) != "" {
		t.Error("Probe does not tell the labels apart")
	}
	if err := Rekey(ctx, device, next.Or("wrong")); !errors.Is(err, ErrWrongKey) {
		t.Errorf("Rekey with a wrong key: %v", err)
	}
	for range 2 {
		must(t, Rekey(ctx, device, next.Or(old).Or(next)))
	}
	if got, err := old.Or(next).match(ctx, device); Key(got) != next {
		t.Errorf("the old key still works, or the new one does not: %v", err)
	}
	if err := NewVolume().Destroy(ctx, device); !errors.Is(err, ErrNotFound) {
		t.Errorf("Destroy of another volume: %v", err)
	}
	must(t, v.Destroy(ctx, device))
	if _, err := next.match(ctx, device); err == nil || Probe(ctx, device, DiskLabel) != "" {
		t.Error("the volume has survived Destroy")
	}
}

func TestEncrypts(t *testing.T) {
	dir := t.TempDir()
	must(t, os.MkdirAll(dir+"/slaves/dm-0/dm", 0o700))
	must(t, os.WriteFile(dir+"/slaves/dm-0/dm/uuid", []byte("CRYPT-LUKS2-1234"), 0o600))
	if !Encrypts(dir) {
		t.Error("a logical volume on LUKS is not encrypted")
	}
	if must(t, os.Mkdir(dir+"/slaves/sdb", 0o700)); Encrypts(dir) {
		t.Error("a logical volume that extends to a plain disk is encrypted")
	}
}
