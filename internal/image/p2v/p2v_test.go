package p2v

import (
	"bytes"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// memory is an in-memory volume.
type memory []byte

func (m memory) ReadAt(p []byte, off int64) (int, error)  { return copy(p, m[off:]), nil }
func (m memory) WriteAt(p []byte, off int64) (int, error) { return copy(m[off:], p), nil }
func (m memory) Flush() error                             { return nil }

func quiet(string, int64, int64) {}

// Each pass copies exactly the blocks that changed since the previous one.
func TestCopy(t *testing.T) {
	disk := filepath.Join(t.TempDir(), "it's a disk")
	content := make([]byte, 5*BlockSize/2)
	_, _ = rand.Read(content[BlockSize:])
	write := func() {
		t.Helper()
		if err := os.WriteFile(disk, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write()
	h := Host{Shell: []string{"/bin/sh", "-s"}}
	info, err := h.Inspect(t.Context(), disk)
	if err != nil || info.Size != int64(len(content)) || info.System == "" {
		t.Fatalf("%+v, %v", info, err)
	}
	volume := make(memory, len(content))
	for _, tool := range []checksum{info.sum, "cksum", "openssl md5"} {
		info.sum = tool
		if _, err := exec.LookPath(strings.Fields(string(tool))[0]); err != nil {
			continue
		}
		content[2*BlockSize+7]++ // in the short last block
		write()
		first, err := h.Copy(t.Context(), disk, info, volume, quiet)
		if err != nil || !bytes.Equal(volume, content) {
			t.Fatalf("with %s: got %+v, %v; volume equals disk: %v", tool, first, err, bytes.Equal(volume, content))
		}
		if again, err := h.Copy(t.Context(), disk, info, volume, quiet); err != nil || again.Copied != 0 {
			t.Errorf("with %s and no changes: %+v, %v", tool, again, err)
		}
	}
	content[0]++
	write()
	if p, err := h.Copy(t.Context(), disk, info, volume, quiet); err != nil || p.Copied != BlockSize || !bytes.Equal(volume, content) {
		t.Errorf("after a one-byte change: %+v, %v", p, err)
	}

	// If the disk shrinks during a pass, the pass fails, just as it would if the host disappeared.
	// The next pass recovers.
	if err := os.Truncate(disk, BlockSize); err != nil {
		t.Fatal(err)
	}
	content[BlockSize]++
	if _, err := h.Copy(t.Context(), disk, info, volume, quiet); err == nil {
		t.Error("Copy succeeded for a disk that shrank")
	}
	write()
	if _, err := h.Copy(t.Context(), disk, info, volume, quiet); err != nil || !bytes.Equal(volume, content) {
		t.Errorf("next pass: %v", err)
	}
}

// An interrupted copy reports the cause, and the next pass copies only the remainder.
func TestCopyInterrupted(t *testing.T) {
	disk, content := filepath.Join(t.TempDir(), "disk"), make([]byte, 3*BlockSize)
	_, _ = rand.Read(content)
	if err := os.WriteFile(disk, content, 0o600); err != nil {
		t.Fatal(err)
	}
	info := HostInfo{Size: int64(len(content)), sum: "md5sum"}
	// whileCopying returns a shell that pipes the block-sending script through the given command.
	whileCopying := func(filter string) []string {
		return []string{"/bin/sh", "-c", `s=$(cat); case $s in *END*) printf '%s\n' "$s" | ` + filter + `;; *) sh -c "$s";; esac`}
	}
	const drops = "echo 'Connection reset by peer' >&2; exit 255"
	for name, c := range map[string]struct {
		host Host
		want string
		rest int64
	}{
		"dropped while comparing": {Host{Shell: []string{"/bin/sh", "-c", "sh -s | head -n 1; " + drops}}, "Connection reset by peer", 3},
		"dropped within a block":  {Host{Shell: whileCopying("sh -s 2>/dev/null | head -c 6000000; " + drops)}, "Connection reset by peer", 2},
		"silent truncation":       {Host{Shell: whileCopying("sh -s 2>/dev/null | head -c 6000000")}, "unexpected end of output", 2},
		"bad sector":              {Host{Shell: whileCopying(`sed 's/dd if/[ $n != 2 ] \&\& &/' | sh -s`)}, "cannot read block 2", 1},
		"hung host":               {Host{Shell: []string{"/bin/sh", "-c", "exec sleep 100000"}, Timeout: time.Millisecond}, "no data from the host", 3},
	} {
		volume := make(memory, len(content))
		if _, err := c.host.Copy(t.Context(), disk, info, volume, quiet); err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "run the command again") {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
		p, err := Host{Shell: []string{"/bin/sh", "-s"}}.Copy(t.Context(), disk, info, volume, quiet)
		if err != nil || p.Copied != c.rest*BlockSize || !bytes.Equal(volume, content) {
			t.Errorf("%s: next pass: %+v, %v", name, p, err)
		}
	}
}

// Writes that bypass the block device's cache, as file system writes do, appear in the next pass.
func TestCopyBypassesCache(t *testing.T) {
	file := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(file, make([]byte, BlockSize), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("losetup", "--find", "--show", file).Output()
	if err != nil {
		t.Skip("needs a loop device: ", err)
	}
	disk := strings.TrimSpace(string(out))
	defer func() { _ = exec.Command("losetup", "--detach", disk).Run() }()
	inUse, err := os.Open(disk)
	if err != nil {
		t.Fatal(err)
	}
	defer inUse.Close()
	h, volume := Host{Shell: []string{"/bin/sh", "-s"}}, make(memory, BlockSize)
	for pass := range byte(2) {
		if err := os.WriteFile(file, bytes.Repeat([]byte{pass}, BlockSize), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := h.Copy(t.Context(), disk, HostInfo{Size: BlockSize, sum: "md5sum"}, volume, quiet); err != nil || volume[0] != pass {
			t.Errorf("pass %d copied value %d, error %v", pass, volume[0], err)
		}
	}
}

func TestScriptsSuitOldShells(t *testing.T) {
	if all := prelude + bourne(inspectScript) + bourne(checksumScript) + sendBlocksScript; strings.Contains(all, "$(") {
		t.Errorf("scripts contain $(:\n%s", all)
	}
}

// On systems without blockdev, the size is found by reading.
func TestInspect(t *testing.T) {
	disk := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(disk, make([]byte, 5<<20+512), 0o600); err != nil {
		t.Fatal(err)
	}
	// Disable the regular file check, so that no tool reports the size.
	shell := []string{"/bin/sh", "-c", `sed 's/\[ -f "$D" \]/false/' | /bin/sh -s`}
	if info, err := (Host{Shell: shell}).Inspect(t.Context(), disk); err != nil || info.Size != 5<<20+512 {
		t.Errorf("%+v, %v", info, err)
	}
	for _, tt := range []struct{ disk, want string }{{disk + "-not", "cannot read"}, {os.DevNull, "empty"}} {
		if _, err := (Host{Shell: []string{"/bin/sh", "-s"}}).Inspect(t.Context(), tt.disk); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.disk, err, tt.want)
		}
	}
	if got := mac.FindStringSubmatch("	ether 0:3:BA:1:2:3"); got == nil || normalizeMAC(got[1]) != "00:03:ba:01:02:03" {
		t.Errorf("Solaris-style MAC address parsed as %v", got)
	}
}

func TestProfile(t *testing.T) {
	for _, tt := range []struct{ system, disk, want string }{
		{"Linux 6.1.0-59-amd64", "/dev/sda", "modern"},
		{"Linux 6.1.0-59-cloud-amd64", "/dev/vda", "virtio"},
		{"Linux 2.6.18-8.el5", "/dev/hda", "legacy"},
		{"Linux 2.4.21", "/dev/hda", "old-linux"},
		{"SunOS 5.10", "/dev/rdsk/c0d0p0", "solaris-10-x86"},
		{"SCO_SV 3.2", "/dev/rhd00", "sco-openserver"},
		{"", "disk", "legacy"},
	} {
		got := HostInfo{System: tt.system}.Profile(tt.disk)
		if _, known := hardware.LookupProfile(got); got != tt.want || !known {
			t.Errorf("profile for %s on %s is %s, want %s", tt.system, tt.disk, got, tt.want)
		}
	}
}
