// Package p2v copies the disk of a running host into a volume in repeated passes, each of which
// transfers only the changed blocks.
//
// It contains the shell scripts that run on the host and the block comparison. The scripts use only
// tools that every UNIX has had since the 1990s: sh, dd, wc, expr and a checksum program. How the
// shell is reached and what happens to the volume are up to the CLI.
package p2v

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Host is a running source host.
type Host struct {
	// Shell is a command that runs sh on the host with the script on stdin, as a user who can read
	// the disks. An example is "ssh", "root@old", "sh -s".
	Shell []string
	// Timeout is the longest time to wait for output from the host while its disk is being read. It
	// defaults to five minutes. Without a timeout, the read would hang for hours if a firewall or a
	// power failure silently broke the connection.
	Timeout time.Duration
}

// BlockSize is the unit of comparison in bytes. It is large because each checksum costs the host a
// process or two.
const BlockSize = 4 << 20

// HostInfo describes a host and one of its disks.
type HostInfo struct {
	System string // as printed by uname
	Size   int64  // disk size in bytes
	NICs   []NIC
	UEFI   bool // the host is a Linux system booted with UEFI
	sum    checksum
}

// prelude precedes every script. It adds the system directories, which may be missing from PATH.
const prelude = `PATH=$PATH:/sbin:/usr/sbin:/usr/bin:/bin; export PATH
LC_ALL=C; export LC_ALL
`

// inspectScript gathers the HostInfo. If no tool reports the disk's size, the script finds it by
// reading at offsets that double until a read fails, followed by a binary search.
const inspectScript = `D=%s
[ -r "$D" ] || { echo "cannot read $D: check that it exists and that this user may read it" >&2; exit 1; }
echo "system $(uname -sr)"
for t in md5sum 'openssl md5' 'digest -a md5' md5 cksum; do
	s=$(echo argon | $t 2>/dev/null) && [ -n "$s" ] && { echo "sum $t"; break; }
done
has() { n=$(dd if="$D" bs=1048576 skip="$1" count=1 2>/dev/null | wc -c); [ $n -gt 0 ]; }
size=$(blockdev --getsize64 "$D" 2>/dev/null)
if [ -z "$size" ] && [ -f "$D" ]; then size=$(wc -c <"$D"); fi
if [ -z "$size" ]; then
	low=0 high=1
	while has $high; do low=$high; high=$(expr $high \* 2); done
	while [ "$(expr $high - $low)" -gt 1 ]; do
		middle=$(expr $low + $high); middle=$(expr $middle / 2)
		if has $middle; then low=$middle; else high=$middle; fi
	done
	rest=$(dd if="$D" bs=1048576 skip=$low count=1 2>/dev/null | wc -c)
	size="$rest $low"
fi
echo "size $size"
[ -d /sys/firmware/efi ] && echo uefi
for d in /sys/class/net/*; do [ -d "$d/device" ] && echo "device $d"; done
(ip addr || ifconfig -a) 2>/dev/null
exit 0
`

// Inspect returns information about the host and one of its disks.
func (h Host) Inspect(ctx context.Context, disk string) (HostInfo, error) {
	var info HostInfo
	err := h.runWithIdleTimeout(ctx, fmt.Sprintf(bourne(inspectScript), quote(disk)), func(out io.Reader) error {
		var interfaces, devices []string
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			word, rest, _ := strings.Cut(strings.TrimSpace(lines.Text()), " ")
			switch word {
			case "system":
				info.System = rest
			case "sum":
				info.sum = checksum(rest)
			case "size":
				var mib int64 // the size may arrive as bytes plus whole MiB, because an old expr is limited to 32 bits
				_, _ = fmt.Sscan(rest, &info.Size, &mib)
				info.Size += mib << 20
			case "uefi":
				info.UEFI = true
			case "device":
				devices = append(devices, path.Base(rest))
			default:
				interfaces = append(interfaces, lines.Text())
			}
		}
		info.NICs = readNICs(interfaces, devices)
		return lines.Err()
	})
	switch {
	case err != nil:
		return info, fmt.Errorf("inspect %s: %w", disk, err)
	case info.sum == "":
		return info, errors.New("no checksum program on the host: install md5sum, openssl, digest, md5 or cksum")
	case info.Size <= 0:
		return info, fmt.Errorf("disk %s seems to be empty: its size is zero or unknown", disk)
	}
	return info, nil
}

// Do runs a command on the host, for example to stop the services that write to the disk.
func (h Host) Do(ctx context.Context, command string) error {
	if err := h.run(ctx, command+"\n", func(out io.Reader) error { _, err := io.Copy(io.Discard, out); return err }); err != nil {
		return fmt.Errorf("run %q on the host: %w", command, err)
	}
	return nil
}

// errTruncatedOutput indicates that a script's output ended early, because the connection broke or
// the disk is unreadable or has shrunk.
var errTruncatedOutput = errors.New("unexpected end of output from the host")

// exitGracePeriod is how long the shell has to exit and report an error after its output ends. Its
// children, such as ssh's ProxyCommand, may outlive it and keep its pipes open.
const exitGracePeriod = 5 * time.Second

// run runs a script in the host's shell and passes the output to read.
func (h Host) run(ctx context.Context, script string, read func(io.Reader) error) error {
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := exec.CommandContext(running, h.Shell[0], h.Shell[1:]...)
	var said bytes.Buffer
	cmd.Stdin, cmd.Stderr, cmd.WaitDelay = strings.NewReader(prelude+script), &said, exitGracePeriod
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(running, func() { _ = out.Close() })()
	failed := read(out)
	if errors.Is(failed, errTruncatedOutput) {
		defer time.AfterFunc(exitGracePeriod, cancel).Stop()
	} else if failed != nil {
		cancel()
	}
	if err = cmd.Wait(); errors.Is(err, exec.ErrWaitDelay) {
		err = nil // the script succeeded
	}
	lines := strings.Split(strings.TrimSpace(said.String()), "\n")
	switch last := lines[len(lines)-1]; {
	case failed == nil && err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err == nil || last == "":
		return cmp.Or(failed, err)
	case failed == nil || errors.Is(failed, errTruncatedOutput):
		return errors.New(last)
	}
	return failed
}

// runWithIdleTimeout is like run, but fails if the script produces no output for Timeout.
func (h Host) runWithIdleTimeout(ctx context.Context, script string, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := cmp.Or(h.Timeout, 5*time.Minute)
	return h.run(ctx, script, func(out io.Reader) error {
		return read(timeoutReader{out, timeout, func() { cancel(fmt.Errorf("no data from the host for %s", timeout)) }})
	})
}

// timeoutReader calls onTimeout if a single read takes too long. The time between reads does not
// count, because the caller spends it on volume I/O and not on waiting for the host.
type timeoutReader struct {
	from      io.Reader
	timeout   time.Duration
	onTimeout func()
}

func (w timeoutReader) Read(p []byte) (int, error) {
	defer time.AfterFunc(w.timeout, w.onTimeout).Stop()
	return w.from.Read(p)
}

var substitution = regexp.MustCompile(`\$\(([^()]*)\)`)

// bourne rewrites $(command) to backquotes, which a raw string literal cannot contain. The sh of
// Solaris 10 and SCO supports only backquotes.
func bourne(script string) string { return substitution.ReplaceAllString(script, "`$1`") }

// quote quotes s as a single shell word.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// checksum is the checksum command on the host.
type checksum string

// compute returns the checksum that the command would print for data.
func (c checksum) compute(data []byte) string {
	if c == "cksum" {
		return strconv.FormatUint(uint64(cksum(data)), 10)
	}
	return fmt.Sprintf("%x", md5.Sum(data))
}

// md5RE matches a hex MD5 digest, which may follow a label.
var md5RE = regexp.MustCompile(`\b[0-9a-f]{32}\b`)

// parse extracts the checksum from a line of the command's output.
func (c checksum) parse(line string) (string, error) {
	if c == "cksum" {
		if sum, _, ok := strings.Cut(strings.TrimSpace(line), " "); ok {
			return sum, nil
		}
	} else if sum := md5RE.FindString(line); sum != "" {
		return sum, nil
	}
	return "", fmt.Errorf("invalid checksum output %q", line)
}

// cksum computes the POSIX cksum: a CRC of the data followed by its length.
func cksum(data []byte) uint32 {
	var crc uint32
	add := func(b byte) {
		crc ^= uint32(b) << 24
		for range 8 {
			if crc&(1<<31) != 0 {
				crc = crc<<1 ^ 0x04c11db7
			} else {
				crc <<= 1
			}
		}
	}
	for _, b := range data {
		add(b)
	}
	for n := len(data); n > 0; n >>= 8 {
		add(byte(n))
	}
	return ^crc
}

// Profile returns the hardware profile on which the host is most likely to boot as a machine. It
// picks the profile closest to the host's physical hardware, because the drivers for that hardware
// are available early in boot, before the root disk is mounted. disk is the name of the first disk
// on the host.
func (a HostInfo) Profile(disk string) string {
	name := disk[strings.LastIndex(disk, "/")+1:]
	system, version, _ := strings.Cut(a.System, " ")
	major, _, _ := strings.Cut(version, ".")
	n, _ := strconv.Atoi(major)
	switch {
	case strings.HasPrefix(name, "vd"):
		return "virtio"
	case system == "Linux" && n >= 3:
		return "modern"
	case system == "Linux" && n > 0 && strings.HasPrefix(version, "2.4"):
		return "old-linux"
	case strings.HasPrefix(system, "SunOS"):
		return "solaris-10-x86"
	case strings.HasPrefix(system, "SCO") || system == "UnixWare":
		return "sco-openserver"
	}
	return "legacy"
}
