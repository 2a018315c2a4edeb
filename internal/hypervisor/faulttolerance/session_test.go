package faulttolerance

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/dirtypages"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
	"github.com/argon-cluster/argon/internal/volume"
)

const testMemory, testDisk = syncBytes + 8*blockBytes, 16 * blockBytes

var testLimits = commit.Limits{MemoryBytes: testMemory, DeviceBytes: 1 << 20, Disks: 1, BufferBytes: 2 * testMemory}

// memoryDisk is a volume.Device in memory.
type memoryDisk struct {
	mu   sync.Mutex
	data []byte
}

func (d *memoryDisk) Size() int64 { return testDisk }

func (d *memoryDisk) Submit(r *volume.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if part := d.data[r.Off : r.Off+r.Len]; r.Op == volume.OpRead {
		copy(r.Data, part)
	} else {
		clear(part[copy(part, r.Data):])
	}
	r.Done(nil)
}

func (d *memoryDisk) content() []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.data)
}

// fakeGuest is a hypervisor.Tracker and Packets. Its packets are the number of its steps.
type fakeGuest struct {
	// running is held while the guest takes a step or is paused.
	running         chan struct{}
	memory, devices []byte
	written         []dirtypages.Range
	known           int64
	steps           int64
	released        atomic.Int64
}

func (g *fakeGuest) Size() int64                             { return testMemory }
func (g *fakeGuest) Close() error                            { return nil }
func (g *fakeGuest) ReadAt(p []byte, off int64) (int, error) { return copy(p, g.memory[off:]), nil }

func (g *fakeGuest) Capture(_ context.Context, paused func([]byte) error) (bool, error) {
	g.running <- struct{}{}
	defer func() { <-g.running }()
	return true, paused(slices.Clone(g.devices))
}

func (g *fakeGuest) Written(size int64) (written []dirtypages.Range, _ error) {
	written, g.written, g.known = append(g.written, dirtypages.Range{Off: g.known, Len: size - g.known}), nil, size
	return written, nil
}

func (g *fakeGuest) Mark() func() {
	steps := g.steps
	return func() { g.released.Store(steps) }
}

// pair is a Session and its Standby.
type pair struct {
	guest   *fakeGuest
	disk    *memoryDisk
	session *Session
	standby *Standby
	// cut stops the standby.
	cut context.CancelFunc
}

func newPair(t *testing.T) *pair {
	near, far := net.Pipe()
	p := &pair{guest: &fakeGuest{running: make(chan struct{}, 1), memory: make([]byte, testMemory)}}
	p.disk = &memoryDisk{data: bytes.Repeat([]byte{1}, testDisk)}
	p.session = NewSession(t.Context(), Options{Conn: near, Guest: p.guest, Packets: p.guest, Disks: []volume.Device{p.disk}, Timeout: time.Second})
	var err error
	if p.standby, err = NewStandby(testLimits); err != nil {
		t.Fatal(err)
	}
	serving, cut := context.WithCancel(t.Context())
	var both sync.WaitGroup
	both.Go(p.session.Run)
	both.Go(func() { _ = p.standby.Serve(serving, far) })
	t.Cleanup(func() { both.Wait(); p.standby.Close() })
	p.cut = cut
	<-p.session.Protected()
	return p
}

func randomBlock(r *rand.Rand) []byte { return bytes.Repeat([]byte{byte(r.IntN(3))}, blockBytes) }

func (p *pair) step(r *rand.Rand) error {
	g := p.guest
	g.running <- struct{}{}
	defer func() { <-g.running }()
	off := testMemory - (1+r.Int64N(16))*blockBytes
	copy(g.memory[off:], randomBlock(r))
	g.written = append(g.written, dirtypages.Range{Off: off, Len: blockBytes})
	g.steps, g.devices = g.steps+1, slices.Concat(randomBlock(r), randomBlock(r)[:r.IntN(blockBytes)])
	return do(p.session.Disk(0), &volume.Request{Op: volume.OpWrite, Off: r.Int64N(16) * blockBytes, Len: blockBytes, Data: randomBlock(r)})
}

func TestTakeOverReturnsToTheLastCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, r := newPair(t), rand.New(rand.NewPCG(1, 2))
		steps := func() {
			for range 20 {
				if err := p.step(r); err != nil {
					t.Fatal(err)
				}
			}
		}
		for range 10 {
			steps()
			time.Sleep(3 * maxInterval / 2)
			synctest.Wait()
		}
		memory, devices, disk := slices.Clone(p.guest.memory), p.guest.devices, p.disk.content()
		steps()
		state, err := p.standby.TakeOver(t.Context(), []volume.Device{p.disk})
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(io.NewSectionReader(state.Memory, 0, testMemory))
		if !bytes.Equal(got, memory) || !bytes.Equal(state.Devices, devices) || !bytes.Equal(p.disk.content(), disk) {
			t.Error("the memory, the devices or the disk are not those of the last checkpoint")
		}
		<-p.session.Failed()
		if released := p.guest.released.Load(); released != 200 {
			t.Errorf("the packets up to step %d have left, want 200", released)
		}
	})
}

func TestWritesWaitForTheRemovalOfTheStandby(t *testing.T) {
	for _, owner := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			p, written := newPair(t), make(chan struct{})
			p.cut()
			<-p.session.Failed()
			var err error
			go func() { err = p.step(rand.New(rand.NewPCG(1, 2))); close(written) }()
			if time.Sleep(time.Hour); chans.IsClosed(written) {
				t.Fatal("a write has ended while the standby could take over")
			}
			alone := p.session.Observe(commit.Record{Owner: owner})
			if <-written; alone != owner || errors.Is(err, volume.ErrClosed) == owner {
				t.Errorf("owner = %v: alone = %v, write error = %v", owner, alone, err)
			}
		})
	}
}

func TestTrimFollowsItsCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		synctest.Wait()
		for block := range int64(2) {
			_ = do(p.session.Disk(0), &volume.Request{Op: volume.OpTrim, Off: block * blockBytes, Len: blockBytes})
		}
		_ = do(p.session.Disk(0), &volume.Request{Op: volume.OpWrite, Len: blockBytes, Data: bytes.Repeat([]byte{2}, blockBytes)})
		before := p.disk.content()[blockBytes]
		time.Sleep(3 * maxInterval)
		if after := p.disk.content(); before != 1 || after[blockBytes] != 0 || after[0] != 2 {
			t.Errorf("the trimmed block had %d and has %d; the rewritten block has %d", before, after[blockBytes], after[0])
		}
	})
}

// Each checkpoint would otherwise leave a goroutine waiting.
func TestOnlyOneGoroutineRunsTrims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe()
		device := &stalledDisk{release: make(chan struct{})}
		defer close(device.release)
		d := NewSession(t.Context(), Options{Conn: near, Disks: []volume.Device{device}}).disks[0]
		d.trims = []trim{{len: blockBytes, committed: true}}
		go d.runTrims() // This returns when the device is released.
		synctest.Wait()
		d.runTrims()
	})
}

func TestSilentStandbyEndsTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		g := &fakeGuest{running: make(chan struct{}, 1), memory: make([]byte, testMemory)}
		s := NewSession(t.Context(), Options{Conn: near, Guest: g, Packets: g, Timeout: time.Second})
		go s.Run()
		if _, _ = io.Copy(io.Discard, far); s.Err() == nil || s.Stats().Checkpoints > 1 {
			t.Errorf("error %v after %d checkpoints", s.Err(), s.Stats().Checkpoints)
		}
	})
}

// TestSlowStandby has a standby take a given time for each message, which is always less than the timeout.
func TestSlowStandby(t *testing.T) {
	for perMessage, kept := range map[time.Duration]bool{time.Millisecond: true, 900 * time.Millisecond: false} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			g := &fakeGuest{running: make(chan struct{}, 1), memory: make([]byte, testMemory)}
			s := NewSession(t.Context(), Options{Conn: near, Guest: g, Packets: g, Timeout: time.Second})
			go s.Run()
			received := make(chan struct{}, 1<<10)
			go func() {
				defer close(received)
				for _, err := readMessage(far); err == nil; _, err = readMessage(far) {
					received <- struct{}{}
				}
			}()
			count, began := uint64(0), time.Now()
			for range received {
				time.Sleep(perMessage)
				if count++; binary.Write(far, binary.BigEndian, count) != nil || time.Since(began) > time.Minute {
					break
				}
			}
			if (s.Err() == nil) != kept {
				t.Errorf("%v per message: error %v after %v", perMessage, s.Err(), time.Since(began))
			}
		})
	}
}

// stalledDisk counts requests, and fails them once release is closed.
type stalledDisk struct {
	volume.Device
	requests atomic.Int64
	release  chan struct{}
}

func (d *stalledDisk) Submit(r *volume.Request) {
	d.requests.Add(1)
	<-d.release
	r.Done(volume.ErrClosed)
}

func TestUndoBuffersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe()
		d := &stalledDisk{release: make(chan struct{})}
		defer close(d.release)
		s := NewSession(t.Context(), Options{Conn: near, Disks: []volume.Device{d}})
		for range 10 * maxUndoReads {
			s.Disk(0).Submit(&volume.Request{Op: volume.OpZero, Len: commit.MaxLen, Done: func(error) {}})
		}
		if synctest.Wait(); d.requests.Load() != maxUndoReads {
			t.Errorf("%d reads are in flight, want %d", d.requests.Load(), maxUndoReads)
		}
	})
}

// FuzzStandby checks that no stream makes a standby panic.
func FuzzStandby(f *testing.F) {
	var seed []byte
	for _, m := range []commit.Message{
		{Kind: commit.Memory, Len: 1, Data: []byte{1}},
		{Kind: commit.Devices, Off: 1, Len: 1, Data: []byte{1}},
		{Kind: commit.Commit, Off: 2, Complete: true},
		{Kind: commit.Undo, Len: volume.SectorSize},
		{Kind: commit.Undo, Off: 1 << 62, Len: volume.SectorSize},
	} {
		seed = appendMessage(seed, m)
		f.Add(slices.Clone(seed))
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		s, err := NewStandby(testLimits)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		for r := bytes.NewReader(stream); err == nil; {
			var m commit.Message
			if m, err = readMessage(r); err == nil {
				_, err = s.receive(m)
			}
		}
		_, _ = s.TakeOver(t.Context(), []volume.Device{&memoryDisk{data: make([]byte, testDisk)}})
	})
}
