package bootdisk

import (
	"bytes"
	"debug/elf"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/image"
)

// requiredDrivers must be present in the kernel. optionalDrivers are included if the kernel has
// them.
var (
	requiredDrivers = []string{"virtio_pci", "virtio_blk", "virtio_net", "ext4", "isofs"}
	optionalDrivers = []string{"crc32c_generic", "crc32c_intel", "virtio_rng", "af_packet", "button", "evdev"}
)

// driver is an uncompressed kernel module.
type driver struct {
	name string
	data []byte
}

// drivers returns two lists of kernel modules, each in dependency order: those that every machine
// needs, and the additional ones needed for XFS volumes. Modules that are built in or unavailable
// are omitted.
func (k Kernel) drivers() (all, forXFS []driver, err error) {
	files := map[string]string{}
	err = filepath.WalkDir(k.Modules, func(path string, d fs.DirEntry, err error) error {
		if name, _, ok := strings.Cut(filepath.Base(path), ".ko"); ok && err == nil && !d.IsDir() {
			files[moduleName(name)] = path
		}
		return err
	})
	if err != nil {
		return nil, nil, fmt.Errorf("find kernel modules: %w", err)
	}
	builtin, err := os.ReadFile(filepath.Join(k.Modules, "modules.builtin"))
	if err != nil {
		return nil, nil, fmt.Errorf("find kernel modules: %w", err)
	}
	for _, name := range requiredDrivers {
		if files[name] == "" && !strings.Contains(moduleName(string(builtin)), "/"+name+".ko") {
			return nil, nil, fmt.Errorf("kernel %s has no driver %s: install a different kernel", filepath.Base(k.Modules), name)
		}
	}
	l := loader{files: files, done: map[string]bool{}}
	ordinary := 0
	for _, name := range slices.Concat(optionalDrivers, requiredDrivers, []string{"xfs"}) {
		if name == "xfs" {
			ordinary = len(l.list)
		}
		if err := l.add(name); err != nil {
			return nil, nil, fmt.Errorf("driver %s: %w", name, err)
		}
	}
	return l.list[:ordinary], l.list[ordinary:], nil
}

// addDrivers adds a directory of modules whose file names sort in load order.
func (a *archive) addDrivers(dir string, list []driver) {
	a.add(dir, directory, nil)
	for i, d := range list {
		a.add(fmt.Sprintf("%s/%02d-%s", dir, i, d.name), plain, d.data)
	}
}

// moduleName normalizes a module name as the kernel does. File names may use hyphens or
// underscores.
func moduleName(name string) string { return strings.ReplaceAll(name, "-", "_") }

// loader orders modules by their dependencies.
type loader struct {
	files map[string]string
	done  map[string]bool
	list  []driver
}

// add appends a module after its dependencies. A module without a file is built in or absent, and
// is skipped.
func (l *loader) add(name string) error {
	path := l.files[name]
	if path == "" || l.done[name] {
		return nil
	}
	l.done[name] = true
	data, err := readModule(path)
	if err != nil {
		return err
	}
	needs, err := dependsOn(data)
	if err != nil {
		return err
	}
	for _, n := range needs {
		if err := l.add(moduleName(n)); err != nil {
			return err
		}
	}
	l.list = append(l.list, driver{name, data})
	return nil
}

// readModule reads a module, which may be compressed.
func readModule(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r, err := image.Decompress(f)
	if err != nil {
		return nil, err
	}
	if r == nil {
		return os.ReadFile(path)
	}
	defer r.Close()
	return io.ReadAll(r)
}

// dependsOn returns the dependencies listed in a module's .modinfo section.
func dependsOn(module []byte) ([]string, error) {
	f, err := elf.NewFile(bytes.NewReader(module))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	section := f.Section(".modinfo")
	if section == nil {
		return nil, fmt.Errorf("not a kernel module")
	}
	info, err := section.Data()
	if err != nil {
		return nil, err
	}
	for field := range strings.SplitSeq(string(info), "\x00") {
		if names, ok := strings.CutPrefix(field, "depends="); ok && names != "" {
			return strings.Split(names, ","), nil
		}
	}
	return nil, nil
}
