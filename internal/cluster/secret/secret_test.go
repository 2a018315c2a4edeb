package secret

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func fetchNoKey(context.Context, string) ([]byte, error) { return nil, ErrNoKey }

func TestSealAndOpen(t *testing.T) {
	here := &Keys{Dir: t.TempDir(), Fetch: fetchNoKey}
	id, err := here.Generate()
	if err != nil {
		t.Fatal(err)
	}
	s := &catalogv1.Secret{Meta: &argonv1.Meta{Id: "1", Name: "db"}}
	for _, value := range []string{"first", "second"} {
		if err := here.Add(t.Context(), id, s, []byte(value), time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	all, err := proto.Marshal(s)
	if err != nil || bytes.Contains(all, []byte("first")) || bytes.Contains(all, []byte("second")) {
		t.Errorf("record contains plaintext: %q, %v", all, err)
	}
	open := func(k *Keys, s *catalogv1.Secret, version uint32) string {
		value, err := k.Open(t.Context(), s, version)
		if err != nil {
			return err.Error()
		}
		return string(value)
	}
	swapped := proto.CloneOf(s)
	swapped.Values[0].Ciphertext = s.GetValues()[1].GetCiphertext()
	other := proto.CloneOf(s)
	other.Meta.Id = "2"
	asks := &Keys{Dir: t.TempDir(), Fetch: func(_ context.Context, id string) ([]byte, error) { return here.Local(id) }}
	lied := &Keys{Dir: t.TempDir(), Fetch: func(context.Context, string) ([]byte, error) { return make([]byte, keySize), nil }}
	for _, tt := range []struct {
		what    string
		keys    *Keys
		secret  *catalogv1.Secret
		version uint32
		want    string
	}{
		{"earlier version", here, s, 1, "first"},
		{"latest version", here, s, 2, "second"},
		{"missing version", here, s, 3, "secret db no longer has version 3: restart the workloads that use it"},
		{"ciphertext of another version", here, swapped, 1, "secret db is corrupt: set it again"},
		{"ciphertext of another secret", here, other, 1, "secret db is corrupt: set it again"},
		{"key fetched from a peer", asks, s, 2, "second"},
		{"no peer has the key", &Keys{Dir: t.TempDir(), Fetch: fetchNoKey}, s, 2, "secret db: " + ErrNoKey.Error()},
		{"peer returns the wrong key", lied, s, 2, "secret db: fetched key does not match ID " + id + ": " + ErrNoKey.Error()},
	} {
		if got := open(tt.keys, tt.secret, tt.version); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.what, got, tt.want)
		}
	}
	asks.Fetch = fetchNoKey // The fetched key is now stored locally.
	if got := open(asks, s, 2); got != "second" {
		t.Errorf("second Open = %q", got)
	}
	about, err := os.Stat(filepath.Join(asks.Dir, id))
	if err != nil || about.Mode() != 0o600 {
		t.Errorf("stat key file = %v, %v; want mode 0600", about, err)
	}
}

func TestBadKeys(t *testing.T) {
	k := &Keys{Dir: t.TempDir(), Fetch: fetchNoKey}
	id, err := k.Generate()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(k.Dir, id), []byte("00\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := k.Local(id); err == nil || errors.Is(err, os.ErrNotExist) {
		t.Errorf("read corrupt key: error = %v", err)
	}
	for _, id := range []string{"", "..", "../secret-keys/" + id, "00"} {
		if _, err := k.Local(id); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("key %q: %v", id, err)
		}
	}
}
