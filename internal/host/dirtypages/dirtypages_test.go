package dirtypages

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

const page, size = 4096, 64 << 20

// TestMain turns the process into the tracked one, which writes to each page whose number it reads.
func TestMain(m *testing.M) {
	if os.Getenv("TRACKED") == "" {
		os.Exit(m.Run())
	}
	memory, err := unix.Mmap(3, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	for n := 0; err == nil; _, err = fmt.Scan(&n) {
		memory[n*page]++
		fmt.Println(memory[(n+1)*page]) // A read does not count.
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestWritten(t *testing.T) {
	if err := Supported(); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and Linux 6.7:", err)
	}
	fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC)
	must(t, err)
	file := os.NewFile(uintptr(fd), "memory")
	defer file.Close()
	must(t, file.Truncate(size))
	child := exec.CommandContext(t.Context(), os.Args[0])
	child.Env, child.ExtraFiles = []string{"TRACKED=1"}, []*os.File{file}
	in, _ := child.StdinPipe()
	out, _ := child.StdoutPipe()
	must(t, child.Start())
	t.Cleanup(func() { _ = child.Wait() })
	await := func() {
		_, err := fmt.Fscanln(out, new(int))
		must(t, err)
	}
	await()

	if _, err := Open(child.Process.Pid, 0); err == nil {
		t.Error("a pipe was taken for memory")
	}
	m, err := Open(child.Process.Pid, 3)
	must(t, err)
	defer m.Close()
	if m.Protect(Range{0, size}) == nil {
		t.Error("the mapping is tracked before Enable")
	}
	must(t, m.Enable())
	for _, count := range []int{0, 1, len(m.regions) + 1} {
		must(t, m.Protect(Range{0, size}))
		var want []Range
		for n := range count {
			fmt.Fprintln(in, 3*n)
			await()
			want = append(want, Range{int64(3 * n * page), page})
		}
		if got, err := m.Written(Range{0, size}); err != nil || !slices.Equal(got, want) {
			t.Errorf("after %d writes: %d ranges, %v", count, len(got), err)
		}
	}
}
