package chain

import (
	"bytes"
	"io"
	"os"
	"os/exec"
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

func sh(t testing.TB, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return dir
}

func load(t testing.TB, dir, name string) []byte {
	b, err := os.ReadFile(filepath.Join(dir, name))
	must(t, err)
	return b
}

func fileOf(path string, b []byte) *File {
	return &File{Path: path, SectionReader: io.NewSectionReader(bytes.NewReader(b), 0, int64(len(b)))}
}

// flatten flattens the given files into the file "got".
func flatten(t *testing.T, dir, given string) error {
	var files Files
	for name := range strings.FieldsSeq(given) {
		files = append(files, fileOf(filepath.Join(dir, name), load(t, dir, name)))
	}
	disks, err := files.Disks(nil)
	if err != nil {
		return err
	}
	if len(disks) != 1 || disks[0].SelfContained() {
		t.Fatalf("%s do not form one multi-file disk: %+v", given, disks)
	}
	to, err := os.Create(filepath.Join(dir, "got"))
	must(t, err)
	defer to.Close()
	return disks[0].Flatten(t.Context(), to)
}

// These shell scripts create the input files. They also create a file named "want", which holds the
// disk content that QEMU reads from the input files.
const (
	random = "head -c 3M /dev/urandom >raw; cp raw want; "
	qcow2s = random + `qemu-img create -f qcow2 -b "$PWD/raw" -F raw mid; qemu-io -c 'write -P 1 4k 1M' mid
qemu-img create -f qcow2 -b mid -F qcow2 top 4M; qemu-io -c 'write -z 64k 64k' -c 'write -P 2 3M 4k' top; qemu-img convert top want; `
	split = `qemu-img create -f vmdk -o subformat=twoGbMaxExtentSparse d.vmdk 2049M; qemu-io -c 'write -P 3 2047M 2M' d.vmdk
qemu-img convert d.vmdk want; `
	flat  = random + "qemu-img convert -O vmdk -o subformat=monolithicFlat raw d.vmdk; "
	child = flat + "qemu-img create -f vmdk -b d.vmdk -F vmdk top; qemu-io -c 'write -P 4 1M 4k' top; qemu-img convert top want; "
	vpc   = random + "qemu-img convert -O vpc -o force_size raw d.vhd; "
)

func TestFlatten(t *testing.T) {
	for name, c := range map[string]struct{ script, given, refused string }{
		"qcow2": {qcow2s, "raw top mid", ""},
		"qcow2, supplied file wins over the referenced path": {qcow2s + "mkdir a,b; mv raw a,b; echo secret >raw", "top mid a,b/raw", ""},
		"qcow2, missing backing file":                        {qcow2s, "top mid", "add that file"},
		"qcow2, truncated":                                   {qcow2s + "truncate -s 512k mid", "top mid raw", "read mid"},
		"qcow2, last cluster truncated":                      {qcow2s + "truncate -s -4k mid", "top mid raw", "truncated"},
		"qcow2, raw base truncated":                          {qcow2s + "rm raw; mkfs.ext4 -q raw 3M; truncate -s 2M raw", "top mid raw", "truncated"},
		"qcow2, cycle":                                       {qcow2s + "qemu-img rebase -u -b top -F qcow2 mid", "top mid", "circular backing chain"},
		"qcow2, a data file":                                 {qcow2s + "qemu-img create -f qcow2 -o data_file=raw mid 3M", "top mid", "another file"},
		"vmdk, split":                                        {split, "d-s002.vmdk d-s001.vmdk d.vmdk", ""},
		"vmdk, truncated extent":                             {split + "truncate -s -64k d-s002.vmdk", "d.vmdk d-s001.vmdk d-s002.vmdk", "truncated"},
		"vmdk, extent references other files":                {split + "dd if=/dev/zero of=d-s002.vmdk bs=1 seek=12 count=8 conv=notrunc", "d.vmdk d-s001.vmdk d-s002.vmdk", "other files"},
		"vmdk, missing extent":                               {flat, "d.vmdk", "add that file"},
		"vmdk, flat and truncated":                           {flat + "truncate -s 1M d-flat.vmdk", "d.vmdk d-flat.vmdk", "truncated"},
		"vmdk with a parent":                                 {child, "top d.vmdk d-flat.vmdk", ""},
		"vmdk, the parent has changed":                       {child + "qemu-io -c 'write 0 4k' d.vmdk", "top d.vmdk d-flat.vmdk", "flatten top"},
		"vmdk, unnamed parent":                               {flat + "sed -i s/=ffffffff/=1234/ d.vmdk", "d.vmdk d-flat.vmdk", "has a parent"},
		"qcow2, two bases with the same name":                {qcow2s + "qemu-img create -f qcow2 -u -b /other/raw -F raw more 3M", "mid more raw", "two disks"},
		"vhd":                                                {vpc, "d.vhd", ""},
		"vhd, fixed":                                         {random + "qemu-img convert -O vpc -o force_size,subformat=fixed raw d.vhd", "d.vhd", ""},
		"vhd, truncated":                                     {vpc + "truncate -s 1M d.vhd", "d.vhd", "truncated"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := sh(t, t.TempDir(), c.script)
			if err := flatten(t, dir, c.given); c.refused == "" {
				must(t, err)
				sh(t, dir, "qemu-img compare -f raw -F raw got want; test $(stat -c %s got) = $(stat -c %s want)")
			} else if err == nil || !strings.Contains(err.Error(), c.refused) {
				t.Errorf("%v, want %q", err, c.refused)
			}
		})
	}
}

// QEMU cannot create a differencing VHD, so the test builds one by modifying a dynamic VHD
// according to the VHD specification.
func TestDifferencingVHD(t *testing.T) {
	dir := sh(t, t.TempDir(), vpc+`qemu-img convert -O vpc -o force_size raw stranger
qemu-img create -f vpc -o force_size top 3M; qemu-io -c 'write -P 7 0 2M' top
qemu-io -f raw -c 'write -P 7 512 512' -c 'write -P 7 1M 512' want`)
	top := load(t, dir, "top")
	head, foot := top[512:1536], top[len(top)-512:]
	foot[63] = 4
	copy(head[40:56], load(t, dir, "d.vhd")[68:])
	copy(head[64:], "\x00o\x00l\x00d")
	be.PutUint32(foot[64:], vhdSum(foot, 64))
	be.PutUint32(head[36:], vhdSum(head, 36))
	bits := top[be.Uint32(top[1536:])*512:][:512]
	clear(bits)
	bits[0], bits[256] = 0x40, 0x80
	must(t, os.WriteFile(filepath.Join(dir, "top"), top, 0o600))
	must(t, flatten(t, dir, "d.vhd top"))
	sh(t, dir, "cmp got want")
	if err := flatten(t, dir, "top stranger"); err == nil || !strings.Contains(err.Error(), `parent "old"`) {
		t.Errorf("without its parent: %v", err)
	}
}

// Disks must either use every input file or return an error.
func FuzzDisks(f *testing.F) {
	dir := sh(f, f.TempDir(), `qemu-img create -f qcow2 -o cluster_size=512 -u -b d-flat.vmdk -F raw q 4k
qemu-img create -f vmdk -o subformat=monolithicFlat d.vmdk 4k; qemu-img create -f vpc v 1M`)
	for _, name := range []string{"q", "d.vmdk", "v"} {
		f.Add(load(f, dir, name), []byte("data"))
	}
	f.Fuzz(func(t *testing.T, a, b []byte) {
		files := Files{fileOf("/a", a), fileOf("/d-flat.vmdk", b)}
		disks, err := files.Disks(nil)
		for _, file := range files {
			if err == nil && !slices.ContainsFunc(disks, func(d *Disk) bool { return d.Uses(file) }) {
				t.Errorf("%s belongs to no disk", file.Path)
			}
		}
		for _, d := range disks {
			if d.vhd != nil {
				_, _, _ = d.vhdBlockAt(0)
			}
		}
	})
}

func TestFlattenRefusesDiskInUse(t *testing.T) {
	dir := sh(t, t.TempDir(), qcow2s)
	qemu := exec.CommandContext(t.Context(), "qemu-io", filepath.Join(dir, "top"))
	stdin, err := qemu.StdinPipe()
	must(t, err)
	stdout, err := qemu.StdoutPipe()
	must(t, err)
	must(t, qemu.Start())
	defer func() { _, _ = stdin.Close(), qemu.Wait() }()
	_, err = stdout.Read(make([]byte, 1)) // qemu-io prints its prompt only after it has locked the file
	must(t, err)
	if err := flatten(t, dir, "top mid raw"); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("got %v", err)
	}
}
