// Package p2v copies the disk of a host that runs into a volume, again and again, each time only what has
// changed.
//
// What lives here: what is asked of the host, by a shell and with nothing but what every UNIX has had since the
// nineties (sh, dd, wc, expr and some program for checksums), and the comparison. What must not: how the shell
// is reached, what becomes of the volume (cli/).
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

// Host is one that runs.
type Host struct {
	// Shell runs sh there, as somebody who may read its disks, with the script that it gets: such as
	// "ssh", "root@old", "sh -s".
	Shell []string
	// Timeout is for how long it may send nothing while its disk is read; 0: five minutes. A connection that
	// is cut without a word, by a firewall or with the host's power, would be waited for for hours.
	Timeout time.Duration
}

// BlockSize is how much is compared at once, in bytes: a checksum costs the host a process or two.
const BlockSize = 4 << 20

// About is what a host says of itself and of one of its disks.
type About struct {
	System string // as uname has it
	Size   int64  // of the disk, in bytes
	NICs   []NIC
	UEFI   bool // it is a Linux that was started so
	sum    checksum
}

// prelude is before each script: administrators' programs may be in no PATH.
const prelude = `PATH=$PATH:/sbin:/usr/sbin:/usr/bin:/bin; export PATH
LC_ALL=C; export LC_ALL
`

// look finds out what there is. A disk whose size nobody says is read at places that are twice as far each
// time, and then between the last two.
const look = `D=%s
[ -r "$D" ] || { echo "$D can't be read: is it there, and may this user read it?" >&2; exit 1; }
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

// Look asks about a disk.
func (h Host) Look(ctx context.Context, disk string) (About, error) {
	var about About
	err := h.read(ctx, fmt.Sprintf(bourne(look), quote(disk)), func(out io.Reader) error {
		var interfaces, devices []string
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			word, rest, _ := strings.Cut(strings.TrimSpace(lines.Text()), " ")
			switch word {
			case "system":
				about.System = rest
			case "sum":
				about.sum = checksum(rest)
			case "size":
				var mib int64 // apart from the bytes: an old expr has 32 bits
				_, _ = fmt.Sscan(rest, &about.Size, &mib)
				about.Size += mib << 20
			case "uefi":
				about.UEFI = true
			case "device":
				devices = append(devices, path.Base(rest))
			default:
				interfaces = append(interfaces, lines.Text())
			}
		}
		about.NICs = readNICs(interfaces, devices)
		return lines.Err()
	})
	switch {
	case err != nil:
		return about, fmt.Errorf("look at %s: %w", disk, err)
	case about.sum == "":
		return about, errors.New("the host has no program for checksums: it needs md5sum, openssl, digest, md5 or cksum")
	case about.Size <= 0:
		return about, fmt.Errorf("%s seems to be empty", disk)
	}
	return about, nil
}

// Do runs a command on the host, such as one that stops what writes there.
func (h Host) Do(ctx context.Context, command string) error {
	if err := h.run(ctx, command+"\n", func(out io.Reader) error { _, err := io.Copy(io.Discard, out); return err }); err != nil {
		return fmt.Errorf("run %q on the host: %w", command, err)
	}
	return nil
}

// errCutShort: a script's output has ended early. The connection has broken, or the disk can't be read or has shrunk.
var errCutShort = errors.New("the host has ceased to answer")

// goodbye is how long a shell has to end, and to say why, once its output has. What it has started, such as
// ssh's ProxyCommand, may live on and hold its pipes.
const goodbye = 5 * time.Second

// run has the host's shell carry out a script, whose output goes to read.
func (h Host) run(ctx context.Context, script string, read func(io.Reader) error) error {
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := exec.CommandContext(running, h.Shell[0], h.Shell[1:]...)
	var said bytes.Buffer
	cmd.Stdin, cmd.Stderr, cmd.WaitDelay = strings.NewReader(prelude+script), &said, goodbye
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(running, func() { _ = out.Close() })()
	failed := read(out)
	if errors.Is(failed, errCutShort) {
		defer time.AfterFunc(goodbye, cancel).Stop()
	} else if failed != nil {
		cancel()
	}
	if err = cmd.Wait(); errors.Is(err, exec.ErrWaitDelay) {
		err = nil // the script has succeeded
	}
	lines := strings.Split(strings.TrimSpace(said.String()), "\n")
	switch last := lines[len(lines)-1]; {
	case failed == nil && err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err == nil || last == "":
		return cmp.Or(failed, err)
	case failed == nil || errors.Is(failed, errCutShort):
		return errors.New(last)
	}
	return failed
}

// read is run for a script that never keeps silent for long.
func (h Host) read(ctx context.Context, script string, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := cmp.Or(h.Timeout, 5*time.Minute)
	return h.run(ctx, script, func(out io.Reader) error {
		return read(watched{out, timeout, func() { cancel(fmt.Errorf("the host has sent nothing for %s", timeout)) }})
	})
}

// watched gives up on a read that takes too long. The time between reads is the volume's, and does not count.
type watched struct {
	from    io.Reader
	timeout time.Duration
	giveUp  func()
}

func (w watched) Read(p []byte) (int, error) {
	defer time.AfterFunc(w.timeout, w.giveUp).Stop()
	return w.from.Read(p)
}

var substitution = regexp.MustCompile(`\$\(([^()]*)\)`)

// bourne writes a script's $(command) with backquotes, which a raw string can't hold. The sh of Solaris 10
// and of SCO knows only those.
func bourne(script string) string { return substitution.ReplaceAllString(script, "`$1`") }

// quote makes one word of a text for a shell.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// checksum is the command for it on the host.
type checksum string

// of is what the command says of data.
func (c checksum) of(data []byte) string {
	if c == "cksum" {
		return strconv.FormatUint(uint64(cksum(data)), 10)
	}
	return fmt.Sprintf("%x", md5.Sum(data))
}

// hash is an MD5 in hex, alone or behind a name.
var hash = regexp.MustCompile(`\b[0-9a-f]{32}\b`)

// said reads the command's line.
func (c checksum) said(line string) (string, error) {
	if c == "cksum" {
		if sum, _, ok := strings.Cut(strings.TrimSpace(line), " "); ok {
			return sum, nil
		}
	} else if sum := hash.FindString(line); sum != "" {
		return sum, nil
	}
	return "", fmt.Errorf("its checksums can't be read: %q", line)
}

// cksum is POSIX's: a CRC of the data and then of its length.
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

// Profile is the hardware by which a host most likely boots as a machine: what is nearest to its own, whose
// drivers start before its disks are there. disk is the first one's name there.
func (a About) Profile(disk string) string {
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
