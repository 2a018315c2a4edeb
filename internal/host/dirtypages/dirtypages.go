// Package dirtypages finds the pages of a memory mapping that another process has written to. The process does not cooperate.
//
// The pages are write-protected with userfaultfd(2) in its asynchronous mode: the kernel lifts the protection of a page at the
// first write, without notifying a process. The ioctl PAGEMAP_SCAN then lists the unprotected pages. Both need Linux 6.7; see
// Documentation/admin-guide/mm/pagemap.rst. The caller needs CAP_SYS_PTRACE.
//
// The package knows nothing about guests or about the contents of the pages.
package dirtypages

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// These constants are from linux/userfaultfd.h and linux/fs.h.
const (
	uffdFlags      = unix.O_CLOEXEC | 1 // UFFD_USER_MODE_ONLY needs no privilege, and does not affect the asynchronous mode.
	uffdAPI        = 0xaa
	uffdFeatures   = 1<<12 | 1<<15 // UFFD_FEATURE_WP_HUGETLBFS_SHMEM, UFFD_FEATURE_WP_ASYNC
	uffdModeWP     = 1 << 1
	ioctlAPI       = 0xc018aa3f
	ioctlRegister  = 0xc020aa00
	ioctlScan      = 0xc0606610
	scanProtect    = 1 << 0 // PM_SCAN_WP_MATCHING
	scanCheckAsync = 1 << 1 // PM_SCAN_CHECK_WPASYNC
	pageIsWritten  = 1 << 1
)

// Supported returns an error if this host cannot track pages.
func Supported() error {
	if syscallInstruction == "" {
		return fmt.Errorf("track written pages on this architecture: %w", errors.ErrUnsupported)
	}
	fd, _, errno := unix.Syscall(unix.SYS_USERFAULTFD, uffdFlags, 0, 0)
	if errno != 0 {
		return fmt.Errorf("create a userfaultfd: %w", errno)
	}
	uffd := os.NewFile(fd, "userfaultfd")
	defer uffd.Close()
	return enableFeatures(uffd)
}

func enableFeatures(uffd *os.File) error {
	api := struct{ api, features, ioctls uint64 }{api: uffdAPI, features: uffdFeatures}
	if _, err := ioctl(uffd, ioctlAPI, unsafe.Pointer(&api)); err != nil {
		return fmt.Errorf("enable asynchronous write protection, which needs Linux 6.7: %w", err)
	}
	return nil
}

// Mapping is a process's mapping of a whole memfd. It is not safe for concurrent use.
type Mapping struct {
	// File is the memfd, and Size its size in bytes.
	File *os.File
	Size int64

	pid     int
	start   uint64
	pagemap *os.File
	regions []region
}

// Open finds the mapping of the memfd that a process has as descriptor fd. The process may be hostile.
func Open(pid, fd int) (_ *Mapping, err error) {
	m := &Mapping{pid: pid, regions: make([]region, 4096)}
	if m.File, err = duplicate(pid, fd); err != nil {
		return nil, err
	}
	if err = m.locate(); err == nil {
		m.pagemap, err = os.Open(fmt.Sprintf("/proc/%d/pagemap", pid))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("find the memory of process %d: %w", pid, err), m.File.Close())
	}
	return m, nil
}

// duplicate returns another process's open file. Unlike opening /proc/PID/fd, it gives no access that the process lacks.
func duplicate(pid, fd int) (*os.File, error) {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, fmt.Errorf("open process %d: %w", pid, err)
	}
	defer unix.Close(pidfd)
	own, err := unix.PidfdGetfd(pidfd, fd, 0)
	if err != nil {
		return nil, fmt.Errorf("duplicate descriptor %d of process %d: %w", fd, pid, err)
	}
	return os.NewFile(uintptr(own), "duplicate"), nil
}

func (m *Mapping) locate() error {
	if _, err := unix.FcntlInt(m.File.Fd(), unix.F_GET_SEALS, 0); err != nil {
		return fmt.Errorf("the file is not a memfd: %w", err)
	}
	var about unix.Stat_t
	if err := unix.Fstat(int(m.File.Fd()), &about); err != nil {
		return err
	}
	process, err := procfs.NewProc(m.pid)
	if err != nil {
		return err
	}
	mappings, err := process.ProcMaps()
	if err != nil {
		return err
	}
	for _, one := range mappings {
		if one.Dev == about.Dev && one.Inode == about.Ino && int64(one.EndAddr-one.StartAddr) == about.Size {
			m.start, m.Size = uint64(one.StartAddr), about.Size
			return nil
		}
	}
	return errors.New("the file is not mapped in one piece")
}

// Close leaves the process as it is. Each protected page costs it one more fault.
func (m *Mapping) Close() error { return errors.Join(m.File.Close(), m.pagemap.Close()) }

// Enable makes the mapping trackable for the rest of the process's life. The process crashes if the caller dies meanwhile, so
// call Enable before the process has any state of value.
func (m *Mapping) Enable() error {
	// A userfaultfd belongs to the process that creates it. That process keeps it open, without knowing.
	fd, err := injectSyscall(m.pid, unix.SYS_USERFAULTFD, uffdFlags)
	if err != nil {
		return fmt.Errorf("create a userfaultfd in process %d: %w", m.pid, err)
	}
	uffd, err := duplicate(m.pid, fd)
	if err != nil {
		return err
	}
	defer uffd.Close()
	if err := enableFeatures(uffd); err != nil {
		return err
	}
	register := struct{ start, length, mode, ioctls uint64 }{start: m.start, length: uint64(m.Size), mode: uffdModeWP}
	if _, err := ioctl(uffd, ioctlRegister, unsafe.Pointer(&register)); err != nil {
		return fmt.Errorf("register the memory of process %d: %w", m.pid, err)
	}
	return nil
}

// Range is a sequence of whole pages, in bytes from the start of the mapping.
type Range struct{ Off, Len int64 }

// Protect starts to track a range. It returns an error unless the mapping was enabled.
func (m *Mapping) Protect(r Range) error {
	_, _, err := m.scan(r, scanProtect|scanCheckAsync, nil)
	return err
}

// Written returns the pages of a range that are not protected, in ascending order. They include all pages that were written to
// after Protect.
//
// The kernel could protect the pages in the same call. It would then unmap the whole range from KVM, including the pages that
// a guest only reads.
func (m *Mapping) Written(r Range) (written []Range, _ error) {
	for end := r.Off + r.Len; r.Len > 0; {
		found, scanned, err := m.scan(r, scanCheckAsync, m.regions)
		if err != nil {
			return nil, err
		}
		for _, one := range m.regions[:found] {
			written = append(written, Range{int64(one.start - m.start), int64(one.end - one.start)})
		}
		r = Range{scanned, end - scanned}
	}
	return written, nil
}

// region is struct page_region, and scanArgument is struct pm_scan_arg.
type (
	region       struct{ start, end, _ uint64 }
	scanArgument struct {
		size, flags, start, end, walkEnd uint64
		regions                          *region
		capacity, maxPages               uint64
		inverted, required, any, report  uint64
	}
)

// scan returns the number of regions that it has found, and the offset at which it has stopped.
func (m *Mapping) scan(r Range, flags uint64, into []region) (found int, scanned int64, err error) {
	arg := scanArgument{
		flags: flags, start: m.start + uint64(r.Off), end: m.start + uint64(r.Off+r.Len),
		regions: unsafe.SliceData(into), capacity: uint64(len(into)), required: pageIsWritten, report: pageIsWritten,
	}
	arg.size = uint64(unsafe.Sizeof(arg))
	if found, err = ioctl(m.pagemap, ioctlScan, unsafe.Pointer(&arg)); err != nil {
		return 0, 0, fmt.Errorf("scan the pages of process %d: %w", m.pid, err)
	}
	return found, int64(arg.walkEnd - m.start), nil
}

func ioctl(f *os.File, request uintptr, argument unsafe.Pointer) (int, error) {
	result, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(argument))
	if errno != 0 {
		return 0, errno
	}
	return int(result), nil
}
