package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os/exec"

	"github.com/argon-cluster/argon/internal/host/capability"
)

// ext4Options are the options with which ext4 is mounted. An ext4 superblock can store default
// options, such as errors=panic. These options override every such default that affects the host or
// durability.
const ext4Options = "errors=remount-ro,barrier,block_validity,discard"

// ext4Superblock is an ext4 superblock. See https://docs.kernel.org/filesystems/ext4/super.html.
type ext4Superblock []byte

// mountOptions returns s_mount_opts, which the kernel parses like the options of mount(2).
func (s ext4Superblock) mountOptions() string {
	options, _, _ := bytes.Cut(s[0x200:0x240], []byte{0})
	return string(options)
}

// wasMounted reports whether s_mtime, the time of the last mount, is set.
func (s ext4Superblock) wasMounted() bool { return binary.LittleEndian.Uint32(s[0x2c:]) != 0 }

// hasExternalJournal reports whether s_journal_uuid or s_journal_dev refers to another device.
func (s ext4Superblock) hasExternalJournal() bool {
	return [16]byte(s[0xd0:0xe0]) != [16]byte{} || binary.LittleEndian.Uint32(s[0xe4:]) != 0
}

// readExt4Superblock reads the superblock. It rejects an external journal, because the file system
// could otherwise make e2fsck and the kernel open any device on the host.
func (d *Disk) readExt4Superblock() (ext4Superblock, error) {
	b, err := d.readEnds()
	if err != nil {
		return nil, err
	}
	s := ext4Superblock(b.head[1024:2048])
	if s.hasExternalJournal() {
		return nil, errors.New("ext4 with an external journal is not supported; " +
			"remove the journal with `tune2fs -O ^has_journal` in a machine")
	}
	return s, nil
}

// checkExt4 repairs the file system after a crash, and removes the mount options that are stored in
// its superblock. The removal is needed because some stored options, such as journal_path, cannot
// be overridden at mount time.
func (d *Disk) checkExt4() error {
	if _, err := d.readExt4Superblock(); err != nil {
		return err
	}
	const repaired = 1 // exit status of e2fsck
	err := run("e2fsck", []string{"-p", d.device})
	if exit := (*exec.ExitError)(nil); err != nil && (!errors.As(err, &exit) || exit.ExitCode() != repaired) {
		return err
	}
	// Read the superblock again, because replaying the journal can replace it.
	s, err := d.readExt4Superblock()
	if err != nil || s.mountOptions() == "" {
		return err
	}
	fmt.Fprintf(d.opts.Log, "removing mount options %q from the superblock of %s\n", s.mountOptions(), d.opts.Source)
	return run("tune2fs", []string{"-E", "mount_opts=", d.device})
}

// mustGrowOffline reports whether a file system should be grown before it is mounted. Growing a mounted ext4 needs
// CAP_SYS_RESOURCE, which some servers lack. Growing it offline is not crash-safe, so it must be a fresh clone of an image.
func (d *Disk) mustGrowOffline() bool {
	if capability.SysResource() || d.kind.name != ext4.name {
		return false
	}
	s, err := d.readExt4Superblock()
	return err == nil && !s.wasMounted()
}
