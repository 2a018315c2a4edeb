package probe

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// FileSize is the number of bytes that Write writes.
	FileSize  = 16 << 20
	blockSize = 4 << 10
)

// dataOf returns FileSize incompressible bytes that depend only on the seed.
func dataOf(seed uint64) []byte {
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	data := make([]byte, FileSize)
	_, _ = rand.NewChaCha8(key).Read(data) // It never fails.
	return data
}

func (s *server) write(path string, seed uint64) (m Measurement, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	data := dataOf(seed)
	s.written[path] = data
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return m, err
	}
	defer f.Close()
	writeAndSync := func(offset, length int) error {
		if _, err := f.WriteAt(data[offset:offset+length], int64(offset)); err != nil {
			return err
		}
		return f.Sync()
	}
	start := time.Now()
	if err := writeAndSync(0, FileSize); err != nil {
		return m, err
	}
	m.BytesPerSecond = rate(FileSize, start)
	err = m.sample(func(n int) error { return writeAndSync(n*(FileSize/maxSamples/blockSize)*blockSize, blockSize) })
	return m, err
}

func (s *server) verify(path string, seed uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	want := dataOf(seed)
	if kept := s.written[path]; kept != nil {
		if err := compare("memory", kept, want); err != nil {
			return err
		}
	}
	// Direct I/O bypasses the page cache, and needs an aligned buffer.
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	got, err := unix.Mmap(-1, 0, FileSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return fmt.Errorf("allocate a buffer: %w", err)
	}
	defer func() { _ = unix.Munmap(got) }()
	if _, err := io.ReadFull(f, got); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return compare(path, got, want)
}

func compare(where string, got, want []byte) error {
	for at := 0; at < FileSize; at += blockSize {
		if !bytes.Equal(got[at:at+blockSize], want[at:at+blockSize]) {
			return fmt.Errorf("data corruption: the block at offset %d of %s differs from the data that was written", at, where)
		}
	}
	return nil
}
