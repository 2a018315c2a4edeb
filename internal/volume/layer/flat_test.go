package layer_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
)

// flatModel is a raw image, which an earlier version may have written, on a disk that loses power.
type flatModel struct {
	*rapid.T
	fs   *simfs.FS
	flat *layer.Flat
	size int64
	// verified is set while all data must have checksums, and synced while they must also survive a power failure.
	verified, synced bool
}

func (m *flatModel) must(err error) {
	if m.Helper(); err != nil {
		m.Fatal(err)
	}
}

func (m *flatModel) open() {
	var err error
	m.flat, err = layer.OpenFlat(m.fs, "d/v", "V", fmt.Sprint(m.fs.Crashes), func() {})
	m.must(err)
}

func (m *flatModel) raw() layer.File {
	f, err := m.fs.Open("d/v", true)
	m.must(err)
	return f
}

func (m *flatModel) draw(t *rapid.T) (p []byte, off int64) {
	first := rapid.Int64Range(0, m.size/512-1).Draw(t, "first sector")
	n := rapid.Int64Range(1, m.size/512-first).Draw(t, "sectors")
	return bytes.Repeat([]byte{rapid.Byte().Draw(t, "value")}, int(n)*512), first * 512
}

// check finds false mismatches, and corruption that goes unnoticed.
func (m *flatModel) check(t *rapid.T) {
	all := make([]byte, m.size)
	m.must(m.flat.ReadAt(all, 0))
	_, off := m.draw(t)
	m.must(m.fs.Rot("d/v", off))
	if err := m.flat.ReadAt(all, 0); m.verified && !errors.Is(err, volume.ErrDamaged) {
		t.Fatalf("read with a corrupt byte at %d: %v", off, err)
	}
	m.must(m.fs.Rot("d/v", off)) // This restores the byte.
}

func newFlatModel(t *rapid.T) *flatModel {
	m := &flatModel{T: t, fs: simfs.New(rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))), size: 9 << 10}
	m.must(errors.Join(m.fs.MkdirAll("d"), m.raw().Truncate(m.size), m.raw().Sync(), layer.SyncParents(m.fs, "d/v")))
	m.open()
	return m
}

func TestFlat(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newFlatModel(t)
		t.Repeat(map[string]func(*rapid.T){
			"":        m.check,
			"restart": func(*rapid.T) { m.open() },
			"write": func(t *rapid.T) {
				m.must(m.flat.WriteAt(m.draw(t)))
				m.synced = false
			},
			"punch": func(t *rapid.T) {
				p, off := m.draw(t)
				m.must(m.flat.Punch(off, int64(len(p))))
				m.synced = false
			},
			"grow": func(*rapid.T) {
				m.size += 1536
				m.must(errors.Join(m.flat.Grow(m.size), m.flat.Sync()))
			},
			"recompute": func(*rapid.T) {
				m.must(m.flat.Recompute(0))
				m.verified = true
			},
			"checkpoint": func(*rapid.T) {
				m.must(m.flat.Checkpoint(m.flat.Sync))
				m.synced = m.verified
			},
			"power failure": func(*rapid.T) {
				m.fs.Crash()
				m.open()
				m.verified = m.synced
			},
			"damaged state": func(t *rapid.T) {
				if !m.synced {
					t.Skip()
				}
				_, states := layer.FlatSidecars("d/v")
				m.must(m.fs.Rot(states, 512))
				m.open()
			},
			"earlier version": func(t *rapid.T) {
				sums, states := layer.FlatSidecars("d/v")
				m.must(errors.Join(m.fs.RemoveAll(sums), m.fs.RemoveAll(states)))
				_, err := m.raw().WriteAt(m.draw(t))
				m.must(err)
				m.open()
				m.verified, m.synced = false, false
			},
		})
	})
}

// flatWith returns a verified image that starts with the given data.
func flatWith(t *rapid.T, data []byte) *flatModel {
	m := newFlatModel(t)
	_, err := m.raw().WriteAt(data, 0)
	m.must(errors.Join(err, m.flat.Recompute(0), m.flat.Checkpoint(m.flat.Sync)))
	return m
}

// A power failure neither makes known damage readable, nor brings it back after the page was overwritten.
func TestDamageSurvivesPowerFailure(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		page := make([]byte, 4096)
		m := flatWith(t, []byte("data"))
		if rapid.Bool().Draw(t, "truncate") {
			m.must(errors.Join(m.raw().Truncate(0), m.raw().Sync()))
			m.open()
			m.must(m.flat.Grow(m.size))
		} else {
			m.must(m.raw().Punch(0, 4096))
			_, err := m.flat.Damaged(volume.Range{End: m.size})
			m.must(err)
		}
		expect := func(want error) {
			if err := m.flat.ReadAt(make([]byte, 4096), 0); !errors.Is(err, want) {
				t.Fatalf("got %v, want %v", err, want)
			}
		}
		writeAndCrash := func(off int64, want error) {
			m.must(errors.Join(m.flat.WriteAt(page, off), m.flat.Sync()))
			m.fs.Crash()
			m.open()
			expect(want)
			m.must(m.flat.Recompute(0))
			expect(want)
		}
		writeAndCrash(4096, volume.ErrDamaged)
		writeAndCrash(0, nil)
	})
}

func TestLostChecksumFileIsNotRecomputed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := flatWith(t, []byte("data"))
		sums, states := layer.FlatSidecars("d/v")
		m.must(m.fs.RemoveAll(sums))
		for range 2 {
			if _, err := layer.OpenFlat(m.fs, "d/v", "V", "", func() {}); err == nil {
				t.Fatal("the image was opened without its checksums")
			}
		}
		m.must(m.fs.RemoveAll(states))
		m.open()
	})
}

// Guests write pages that contain their own CRC. The disk may lose such a write, or zero such a page.
func TestLostWriteOfPageWithItsOwnCRC(t *testing.T) {
	withCRC := func(b byte) []byte {
		page := bytes.Repeat([]byte{b}, 4092)
		return binary.LittleEndian.AppendUint32(page, crc32.Checksum(page, crc32.MakeTable(crc32.Castagnoli)))
	}
	for _, tt := range []struct{ written, stored []byte }{
		{withCRC(1), withCRC(2)},
		{crcOfZeros, make([]byte, 4096)},
	} {
		rapid.Check(t, func(t *rapid.T) {
			m := flatWith(t, tt.written)
			_, err := m.raw().WriteAt(tt.stored, 0)
			m.must(err)
			if err := m.flat.ReadAt(make([]byte, 4096), 0); !errors.Is(err, volume.ErrDamaged) {
				t.Fatalf("read of the wrong page: %v", err)
			}
		})
	}
}

// crcOfZeros starts a page that has the same CRC-32C as a page of zeros.
var crcOfZeros = append(make([]byte, 510), 0xf1, 0x76, 0xec, 0x05, 0x01)

func TestPunchInPartOfPage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := flatWith(t, crcOfZeros)
		m.must(m.flat.Punch(0, 512))
		m.must(m.flat.ReadAt(make([]byte, 4096), 0))
	})
}

func TestFailedSyncOfChecksumsCausesNoMismatch(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := flatWith(t, []byte("old"))
		m.must(errors.Join(m.flat.WriteAt(bytes.Repeat([]byte{1}, 4096), 0), m.flat.Sync()))
		m.fs.FailSync = true
		if err := m.flat.Checkpoint(func() error { return nil }); err == nil {
			t.Fatal("the checkpoint ignored a failed sync")
		}
		m.open()
		m.must(errors.Join(m.flat.Recompute(0), m.flat.Checkpoint(m.flat.Sync)))
		m.fs.Crash()
		m.open()
		m.verified = true
		m.check(t)
	})
}
