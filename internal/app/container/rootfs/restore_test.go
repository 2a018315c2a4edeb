package rootfs_test

import (
	"archive/tar"
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

func archiveOf(t testing.TB, headers ...*tar.Header) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range headers {
		h.Mode = 0o750
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func withACL(text string) *tar.Header {
	return &tar.Header{Name: "in/f", PAXRecords: map[string]string{"SCHILY.acl.access": text}}
}

func TestRestore(t *testing.T) {
	file := &tar.Header{Name: "./in/f"}
	link := func(to string) *tar.Header {
		return &tar.Header{Name: "in/.wh.f", Typeflag: tar.TypeLink, Linkname: to}
	}
	for name, tt := range map[string]struct {
		archive []byte
		want    string
	}{
		"only the root":        {archiveOf(t, file, link("in/f"), &tar.Header{Name: "inner/x"}), "[.wh.f f] [] <nil>"},
		"link out of the root": {archiveOf(t, &tar.Header{Name: "x"}, link("in/../x")), "leads out"},
		"no root":              {archiveOf(t, &tar.Header{Name: "x"}), "no root file system"},
		"truncated":            {archiveOf(t, file)[:512], "truncated"},
		"device":               {archiveOf(t, &tar.Header{Name: "in/d", Typeflag: tar.TypeChar}), "1 device node"},
		"large ID":             {archiveOf(t, &tar.Header{Name: "in/f", Uid: 100000}), "ID 100000"},
		"shifted IDs":          {archiveOf(t, &tar.Header{Name: "in/etc/", Uid: 100000}), "the host's IDs"},
		"unknown account":      {archiveOf(t, withACL("user::rw-,user:x:r--,group::r--,mask::r--,other::---")), "1 ACL entry"},
		"invalid ACL":          {archiveOf(t, withACL("owner")), "invalid entry"},
	} {
		dir := filepath.Join(t.TempDir(), "root")
		notes, err := rootfs.Restore(t.Context(), bytes.NewReader(tt.archive), "in", dir, 1<<20)
		var names []string
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			names = append(names, e.Name())
		}
		if got := fmt.Sprint(names, notes, err); !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestRestoreACL(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "root")
	archive := archiveOf(t, withACL("other::---\nuser::rw-\nuser:x:r-x:7\ngroup::r--\nmask::r-x\n"))
	if notes, err := rootfs.Restore(t.Context(), bytes.NewReader(archive), "in", dir, 1<<20); err != nil || len(notes) > 0 {
		t.Fatal(notes, err)
	}
	value := make([]byte, 100)
	n, err := unix.Getxattr(filepath.Join(dir, "f"), "system.posix_acl_access", value)
	const want = "02000000" + "01000600ffffffff" + "0200050007000000" + "04000400ffffffff" + "10000500ffffffff" + "20000000ffffffff"
	if got := hex.EncodeToString(value[:max(n, 0)]); got != want {
		t.Errorf("got %s (%v), want %s", got, err, want)
	}
}

func FuzzRestore(f *testing.F) {
	f.Add(archiveOf(f, withACL("user::rw-,group:adm:r--,group::r--,mask::r--,other::---")))
	f.Fuzz(func(t *testing.T, archive []byte) {
		parent := inMemory(t)
		_, _ = rootfs.Restore(t.Context(), bytes.NewReader(archive), "in", filepath.Join(parent, "root"), 1<<20)
		if entries, _ := os.ReadDir(parent); len(entries) != 1 {
			t.Errorf("the parent directory has %v", entries)
		}
	})
}
