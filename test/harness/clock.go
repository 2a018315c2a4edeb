package harness

import (
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// SetClockOffset steps the wall clock of a server's supervisor and daemon to the real time plus
// offset, in whole seconds. An offset of 0 undoes the step. It returns once the daemon reports the
// new time, which requires neither quorum nor a network.
//
// The host's clock, the guests and processes that start later are not affected. Time namespaces
// cannot offset CLOCK_REALTIME, so SetClockOffset patches the memory of the two processes. It
// requires amd64 and a binary with a symbol table, such as the one from [Binary].
func SetClockOffset(ctx context.Context, s *devcluster.Server, offset time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	for {
		// An attempt fails while the daemon is restarting.
		err := trySetClockOffset(ctx, s, offset)
		if err == nil {
			return nil
		}
		if backoff.Sleep(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("offset the clock of %s by %v: %w", s.Name, offset, err)
		}
	}
}

func trySetClockOffset(ctx context.Context, s *devcluster.Server, offset time.Duration) error {
	if _, err := reportedTime(ctx, s); err != nil { // The Go runtime must have finished starting.
		return err
	}
	for _, part := range []devcluster.Part{devcluster.Supervisor, devcluster.Daemon} {
		pids, err := s.PIDs(part)
		if err != nil {
			return err
		}
		if len(pids) != 1 { // A child looks like its parent until it calls exec.
			return fmt.Errorf("found %d %s processes, want 1", len(pids), part)
		}
		if err := patchClock(pids[0], offset); err != nil {
			return fmt.Errorf("patch %s process %d: %w", part, pids[0], err)
		}
	}
	earliest := time.Now().Add(offset).Truncate(time.Second)
	reported, err := reportedTime(ctx, s)
	if err != nil {
		return err
	}
	if reported.Before(earliest) || reported.After(time.Now().Add(offset)) {
		return fmt.Errorf("the daemon reports the time %v, want %v", reported, earliest.UTC())
	}
	return nil
}

// reportedTime returns the Date header of a response from the daemon's admin socket.
func reportedTime(ctx context.Context, s *devcluster.Server) (time.Time, error) {
	res, err := requestAdminSocket(ctx, s, http.MethodHead, "/")
	if err != nil {
		return time.Time{}, err
	}
	defer res.Body.Close()
	return http.ParseTime(res.Header.Get("Date"))
}

// patchClock points a Go process's calls of clock_gettime at [clockWrapper]. The wrapper replaces
// the ELF header in the process's private copy of the vDSO, which the runtime reads only at start.
func patchClock(pid int, offset time.Duration) error {
	pointer, err := clockPointerAddress(pid)
	if err != nil {
		return err
	}
	vdso, err := vdsoAddress(pid)
	if err != nil {
		return err
	}
	mem, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer mem.Close()
	store := func(address, value int64) error {
		_, err := mem.WriteAt(binary.LittleEndian.AppendUint64(nil, uint64(value)), address)
		return err
	}
	var word [8]byte
	if _, err := mem.ReadAt(word[:], pointer); err != nil {
		return err
	}
	if err := store(vdso+clockOffsetPosition, int64(offset/time.Second)); err != nil {
		return err
	}
	target := int64(binary.LittleEndian.Uint64(word[:]))
	switch target {
	case 0:
		return errors.New("the process does not use the vDSO")
	case vdso: // already patched
		return nil
	}
	if _, err := mem.WriteAt(clockWrapper(uint32(target-vdso)), vdso); err != nil {
		return err
	}
	return store(pointer, vdso)
}

// clockOffsetPosition is the position of the offset, in seconds, relative to [clockWrapper].
const clockOffsetPosition = 32

// clockWrapper returns amd64 code that calls clock_gettime and adds the offset if the clock is
// CLOCK_REALTIME. original is the position of clock_gettime relative to the code.
func clockWrapper(original uint32) []byte {
	var code []byte
	relative := func(position uint32) { code = binary.LittleEndian.AppendUint32(code, position-uint32(len(code)+4)) }
	code = append(code, 0x85, 0xff) // test edi, edi
	code = append(code, 0x0f, 0x85) // jnz original
	relative(original)
	code = append(code, 0x56, 0xe8) // push rsi; call original
	relative(original)
	code = append(code, 0x5e, 0x48, 0x8b, 0x0d) // pop rsi; mov rcx, [offset]
	relative(clockOffsetPosition)
	return append(code, 0x48, 0x01, 0x0e, 0xc3) // add [rsi], rcx; ret
}

// clockPointerAddress returns the address of the Go runtime's pointer to clock_gettime.
func clockPointerAddress(pid int) (int64, error) {
	const name = "runtime.vdsoClockgettimeSym"
	exe, err := elf.Open(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return 0, err
	}
	defer exe.Close()
	if exe.Machine != elf.EM_X86_64 || exe.Type != elf.ET_EXEC {
		return 0, fmt.Errorf("unsupported executable (%v, %v)", exe.Machine, exe.Type)
	}
	symbols, err := exe.Symbols()
	if err != nil {
		return 0, err
	}
	i := slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == name })
	if i < 0 {
		return 0, fmt.Errorf("symbol %s not found", name)
	}
	return int64(symbols[i].Value), nil
}

func vdsoAddress(pid int) (address int64, err error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(maps)) {
		if strings.HasSuffix(line, "[vdso]\n") {
			_, err := fmt.Sscanf(line, "%x-", &address)
			return address, err
		}
	}
	return 0, errors.New("no vDSO is mapped")
}
