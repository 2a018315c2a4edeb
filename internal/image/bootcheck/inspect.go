package bootcheck

import (
	"io"
	"regexp"
	"slices"
	"strings"
)

// This file reads a guest's files. Their content is untrusted, so only text that matches a pattern
// is reported.

const (
	// maxText limits the size of a file or listing, in bytes. maxDeviceRefs limits the references
	// reported per kind of device.
	maxText       = 1 << 20
	maxDeviceRefs = 8

	diskPathPattern = `(/dev/(?:(?:[shv]|xv)d[a-z]{1,2}\d{0,3}|nvme\dn\d(?:p\d{1,3})?|cciss/c\dd\d(?:p\d{1,3})?))\b`
)

var (
	inFstab     = regexp.MustCompile(`^\s*` + diskPathPattern + `\s`)
	notAtBoot   = regexp.MustCompile(`\b(noauto|nofail)\b`)
	firstKernel = regexp.MustCompile(`(?m)^\s*(?:linux\w*|kernel)\s.*`)
	asRoot      = regexp.MustCompile(`\broot=` + diskPathPattern)
	nicNameRE   = regexp.MustCompile(`(?m)^[^#\n]*?\b(en[ops]\d\w{0,11}|em\d|p\dp\d)\b`)
	plainName   = regexp.MustCompile(`^[\w@][\w.+~-]{0,99}$`)
	digits      = regexp.MustCompile(`\d+`)
)

// dir is a directory in a guest's file system. Unreadable files and directories appear empty.
type dir struct {
	// run executes the GRUB command "ls" or "cat" on a path, and passes the command's output to the
	// callback.
	run  func(read func(io.Reader) error, args ...string) error
	path string
}

func (d dir) in(name string) dir { return dir{d.run, d.path + "/" + name} }

func (d dir) output(args ...string) string {
	var text []byte
	_ = d.run(func(r io.Reader) (err error) {
		text, err = io.ReadAll(io.LimitReader(r, maxText))
		return err
	}, args...)
	return string(text)
}

func (d dir) text(name string) string { return d.output("cat", d.in(name).path) }

func (d dir) names() (list []string) {
	for name := range strings.FieldsSeq(d.output("ls", d.path+"/")) {
		if name = strings.TrimSuffix(name, "/"); plainName.MatchString(name) {
			list = append(list, name)
		}
	}
	return list
}

// inspect examines the guest's file systems. Each one may hold the root directory, the /boot
// directory, or both directories.
func inspect(systems []dir) (r Report) {
	for _, d := range systems {
		names := d.names()
		for _, subvolume := range []string{"@", "@rootfs", "root"} { // Btrfs subvolumes
			if slices.Contains(names, subvolume) && !slices.Contains(names, "etc") {
				d = d.in(subvolume)
				names = d.names()
			}
		}
		if slices.Contains(names, "etc") {
			r.readEtc(d.in("etc"))
		}
		r.readBoot(d, names)
		if slices.Contains(names, "boot") {
			r.readBoot(d.in("boot"), d.in("boot").names())
		}
	}
	return r
}

// add appends a device name to the list. The name is taken from a regular expression match in the
// given file. If there was no match, the list is returned unchanged.
func add(list []deviceRef, file string, found []string) []deviceRef {
	if found == nil || len(list) == maxDeviceRefs || slices.Contains(list, deviceRef{file, found[1]}) {
		return list
	}
	return append(list, deviceRef{file, found[1]})
}

func (r *Report) readEtc(etc dir) {
	for line := range strings.Lines(etc.text("fstab")) {
		if !notAtBoot.MatchString(line) {
			r.disks = add(r.disks, "/etc/fstab", inFstab.FindStringSubmatch(line))
		}
	}
	files := []string{"network/interfaces"}
	for _, folder := range []string{
		"network/interfaces.d", "netplan", "systemd/network", "NetworkManager/system-connections",
		"sysconfig/network-scripts", "sysconfig/network",
	} {
		for _, name := range etc.in(folder).names() {
			if !strings.HasPrefix(folder, "sysconfig") || strings.HasPrefix(name, "ifcfg-") {
				files = append(files, folder+"/"+name)
			}
		}
	}
	for _, file := range files {
		if text := etc.text(file); !strings.Contains(text, "set-name:") { // set-name makes netplan assign the name
			r.nics = add(r.nics, "/etc/"+file, nicNameRE.FindStringSubmatch(text+"\n"+file))
		}
	}
}

func (r *Report) readBoot(boot dir, names []string) {
	for _, menu := range []string{"grub/grub.cfg", "grub2/grub.cfg", "grub/menu.lst"} {
		if folder, _, _ := strings.Cut(menu, "/"); slices.Contains(names, folder) {
			r.disks = add(r.disks, "/boot/"+menu, asRoot.FindStringSubmatch(firstKernel.FindString(boot.text(menu))))
		}
	}
	newest := r.kernel
	for _, name := range names {
		if version, ok := strings.CutPrefix(name, "vmlinuz-"); ok && sortable(version) > sortable(newest) {
			newest = version
		}
	}
	if newest != r.kernel {
		r.kernel, r.drivers = newest, driversOf(boot, names, newest)
	}
}

// sortable zero-pads the numbers in a version so that versions compare as strings.
func sortable(version string) string {
	return digits.ReplaceAllStringFunc(version, func(n string) string { return strings.Repeat("0", max(0, 8-len(n))) + n })
}

// driversOf returns the drivers that are built into a kernel or present in its initramfs. It
// returns nil if the kernel's configuration or the initramfs is unreadable.
func driversOf(boot dir, names []string, version string) map[string]bool {
	config, has := boot.text("config-"+version), map[string]bool{}
	for _, b := range buses {
		for module, option := range b.drivers {
			has[module] = strings.Contains(config, "CONFIG_"+option+"=y")
		}
	}
	for _, name := range []string{"initrd.img-" + version, "initramfs-" + version + ".img", "initrd-" + version +
		".img", "initrd-" + version} {
		if config != "" && slices.Contains(names, name) &&
			boot.run(func(r io.Reader) error { return findModules(r, has) }, "cat", boot.in(name).path) == nil {
			return has
		}
	}
	return nil
}
