package deploy

import (
	"context"
	"errors"
	"flag"
	"os"
	"testing"

	"github.com/google/uuid"

	"github.com/argon-cluster/argon/internal/host/luks"
)

var device = flag.String("device", "", "an empty device of 2 GiB for TestEncryptedOSD, which needs dm-crypt")

type keyStore map[luks.Volume]luks.Key

func (s keyStore) Key(_ context.Context, v luks.Volume) (luks.Key, error) { return s[v], nil }
func (s keyStore) Destroy(_ context.Context, v luks.Volume) error         { delete(s, v); return nil }

func TestEncryptedOSD(t *testing.T) {
	if *device == "" {
		t.Skip("needs -device; the end-to-end test of this name provides one")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, v, key := t.Context(), luks.NewVolume(), luks.NewKey()
	keys, n := keyStore{v: key}, Node{Dir: t.TempDir()}
	disk := Disk{UUID: uuid.NewString(), Path: *device, Volume: v, Keys: keys}
	must(os.WriteFile(n.conf(), []byte("[global]\nfsid = "+uuid.NewString()+"\n"), 0o600))
	_, err := disk.clear(ctx) // This attempt is interrupted.
	must(err)
	must(n.prepare(disk.Daemon(), func() error { return n.format(ctx, disk) }))
	must(v.Close(ctx))
	if path, found := disk.find(); found {
		t.Errorf("the label of the locked OSD is readable at %s", path)
	}
	if keys[v] = luks.NewKey(); !errors.Is(n.Locate(ctx, disk), luks.ErrWrongKey) {
		t.Error("a wrong key was not reported")
	}
	keys[v] = key
	must(n.Locate(ctx, disk))
	must(disk.Erase(ctx))
	if _, err := CheckDevice(ctx, *device); err != nil || len(keys) > 0 {
		t.Errorf("after Erase: %v, %d keys", err, len(keys))
	}
}
