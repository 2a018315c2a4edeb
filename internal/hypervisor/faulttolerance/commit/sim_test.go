package commit

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

var seeds = flag.Uint64("seeds", 5000, "number of runs of the simulation")

// This file simulates a guest, its volumes, the link and the catalog around the real Primary and Standby. Each event is one small
// step, so a fault can strike between any two. Fencing is assumed to stop the old primary's writes, but not its packets.

const (
	pages, disks, blocksPerDisk = 4, 2, 2
	blocks                      = disks * blocksPerDisk
	// maxWrites lets a write's number, which is also its content, fit into a byte.
	maxWrites = 250
)

// image holds the number of the last write to each block.
type image [blocks]byte

// volumes loses any of its unflushed writes in a crash.
type volumes struct{ cached, durable image }

func (v *volumes) flush(disk int) {
	copy(v.durable[disk*blocksPerDisk:], v.cached[disk*blocksPerDisk:][:blocksPerDisk])
}

func (v *volumes) crash(r *rand.Rand) {
	for b := range blocks {
		if r.IntN(2) == 0 {
			v.durable[b] = v.cached[b]
		}
	}
	v.cached = v.durable
}

// guestState is everything that a checkpoint must restore, besides the disks.
type guestState struct {
	memory [pages]byte
	// steps is the state of the devices. It counts the guest's steps.
	steps int
	// flushed holds the writes that the guest knows to be durable.
	flushed image
}

type checkpoint struct {
	guestState
	disks image
}

// world is the state of one run.
type world struct {
	r       *rand.Rand
	primary Primary[func()]
	standby Standby

	guest guestState
	dirty [pages]bool
	// busy marks the blocks with a write in flight, and permitted holds those writes that may reach the volumes.
	busy      [blocks]bool
	permitted []func()
	// needs holds, for each write, what the guest knew to be durable when it began the write.
	needs   []image
	packets []guestState
	// pausing is set during a checkpoint, and covered is the number of pages that checkpoints include.
	pausing     bool
	covered     int
	checkpoints []checkpoint

	volumes volumes
	// seen is the latest state of the guest whose packet has left.
	seen guestState

	messages []Message
	acks     []uint64
	memory   [pages]byte

	// record is the catalog, and unseen its versions that the primary has yet to observe.
	record Record
	valid  bool
	unseen []Record
	// continued is the checkpoint from which the standby has taken over.
	continued *checkpoint
	err       error
}

func (w *world) run(effects []func()) {
	for _, f := range effects {
		f()
	}
}

func (w *world) send(m Message) {
	if w.primary.Send(m) {
		w.messages = append(w.messages, m)
	}
}

func (w *world) writeMemory() {
	p := w.r.IntN(pages)
	w.guest.memory[p], w.dirty[p] = byte(w.r.IntN(4)), true
}

func (w *world) beginWrite() {
	b, number := w.r.IntN(blocks), len(w.needs)
	if w.busy[b] || number > maxWrites {
		return
	}
	w.busy[b], w.needs = true, append(w.needs, w.guest.flushed)
	w.send(Message{Kind: Undo, Disk: uint8(b / blocksPerDisk), Off: int64(b), Len: 1, Data: []byte{w.volumes.cached[b]}})
	write := func() { w.volumes.cached[b], w.busy[b] = byte(number), false }
	w.run(w.primary.Write(func() { w.permitted = append(w.permitted, write) }))
}

func (w *world) finishWrite() {
	if n := len(w.permitted); n > 0 && w.continued == nil {
		i := w.r.IntN(n)
		w.permitted[i]()
		w.permitted = slices.Delete(w.permitted, i, i+1)
	}
}

func (w *world) flush(disk int) {
	if w.continued == nil {
		w.volumes.flush(disk)
		w.send(Message{Kind: Barrier})
		w.guest.flushed = w.volumes.durable
	}
}

func (w *world) guestStep() {
	if w.pausing {
		return
	}
	switch w.guest.steps++; w.r.IntN(4) {
	case 0:
		w.writeMemory()
	case 1:
		w.beginWrite()
	case 2:
		w.flush(w.r.IntN(disks))
	case 3:
		w.packets = append(w.packets, w.guest)
	}
}

// checkpointStep pauses the guest, or sends one message of a checkpoint once the disks are drained.
func (w *world) checkpointStep() {
	if !w.pausing {
		w.pausing, w.covered = true, min(w.covered+pages/2, pages)
		return
	}
	if slices.Contains(w.busy[:], true) {
		return
	}
	if p := slices.Index(w.dirty[:w.covered], true); p >= 0 {
		w.dirty[p] = false
		w.send(Message{Kind: Memory, Off: int64(p), Len: 1, Data: []byte{w.guest.memory[p]}})
		return
	}
	for d := range disks {
		w.flush(d)
	}
	w.send(Message{Kind: Devices, Len: 2, Data: []byte{byte(len(w.checkpoints) >> 8), byte(len(w.checkpoints))}})
	w.send(Message{Kind: Commit, Off: 2, Complete: w.covered == pages})
	w.checkpoints = append(w.checkpoints, checkpoint{w.guest, w.volumes.cached})
	packets := w.packets
	w.packets, w.pausing = nil, false
	w.run(w.primary.Packets(func() {
		for _, p := range packets {
			w.seen = p
		}
	}))
}

func (w *world) deliverMessage() {
	if len(w.messages) == 0 {
		return
	}
	count, apply, err := w.standby.Receive(w.messages[0])
	if w.messages = w.messages[1:]; err != nil {
		return
	}
	for _, m := range apply {
		w.memory[m.Off] = m.Data[0]
	}
	w.acks = append(w.acks, count)
}

func (w *world) deliverAck() {
	if len(w.acks) > 0 {
		effects, err := w.primary.Acknowledge(w.acks[0])
		w.acks, w.err = w.acks[1:], errors.Join(w.err, err)
		w.run(effects)
	}
}

// breakLink ends the stream. Some of what is in flight still arrives.
func (w *world) breakLink() {
	w.messages = w.messages[:w.r.IntN(len(w.messages)+1)]
	w.run(w.primary.Fail())
}

func (w *world) validate() {
	w.valid = w.valid || w.record.Named && w.primary.Protected()
}

func (w *world) removeStandby() {
	if w.record.Named {
		w.record.Named, w.valid = false, false
		w.unseen = append(w.unseen, w.record)
	}
}

func (w *world) observe() {
	if len(w.unseen) > 0 {
		w.run(w.primary.Observe(w.unseen[0]))
		w.unseen = w.unseen[1:]
	}
}

// assignToStandby is the controller's half of a takeover. The old primary keeps running.
func (w *world) assignToStandby() {
	if w.valid && w.record.Named {
		w.record = Record{}
		w.unseen = append(w.unseen, w.record)
	}
}

// takeOver is the standby's half. It checks what a power failure after each step of the rollback would leave.
func (w *world) takeOver() {
	if w.record.Owner || w.continued != nil {
		return
	}
	takeover, err := w.standby.Seal()
	if err != nil {
		w.err = fmt.Errorf("a valid standby cannot take over: %w", err)
		return
	}
	w.continued = &w.checkpoints[int(takeover.Devices[0])<<8|int(takeover.Devices[1])]
	w.volumes.crash(w.r)
	for _, m := range takeover.Rollback {
		if m.Kind == Undo {
			w.volumes.cached[m.Off] = m.Data[0]
		} else {
			w.volumes.durable = w.volumes.cached
		}
		w.checkPowerFailure()
	}
	if w.memory != w.continued.memory || w.volumes.durable != w.continued.disks {
		w.err = fmt.Errorf("memory %v and disks %v are not those of checkpoint %+v", w.memory, w.volumes.durable, *w.continued)
	}
}

// checkPowerFailure checks that the disks would be crash-consistent, and have every flushed write that the world could know of.
func (w *world) checkPowerFailure() {
	left := w.volumes
	left.crash(w.r)
	has := func(want image) bool {
		for b := range blocks {
			if left.durable[b] < want[b] {
				return false
			}
		}
		return true
	}
	if !has(w.seen.flushed) {
		w.err = fmt.Errorf("a power failure leaves %v, but the world knows of %v", left.durable, w.seen.flushed)
	}
	for _, write := range left.durable {
		if !has(w.needs[write]) {
			w.err = fmt.Errorf("a power failure leaves %v, but write %d has followed %v", left.durable, write, w.needs[write])
		}
	}
}

// simulate returns the first violation of a run, and whether the standby has taken over.
func simulate(seed uint64, broken Rule) (tookOver bool, _ error) {
	w := &world{r: rand.New(rand.NewPCG(seed, 0)), needs: make([]image, 1), record: Record{Owner: true, Named: true}}
	w.primary.Break, w.standby.Break = broken, broken
	w.standby.Limits = Limits{MemoryBytes: pages, DeviceBytes: 2, Disks: disks, BufferBytes: 1 << 20}
	for p := range pages {
		w.guest.memory[p], w.dirty[p] = 9, true
	}
	var events []func()
	add := func(most int, event func()) {
		events = append(events, slices.Repeat([]func(){event}, 1+w.r.IntN(most))...)
	}
	add(200, w.guestStep)
	add(100, w.finishWrite)
	add(60, w.checkpointStep)
	add(200, w.deliverMessage)
	add(200, w.deliverAck)
	add(30, w.validate)
	add(30, w.observe)
	add(10, w.takeOver)
	add(3, w.assignToStandby)
	add(1, w.breakLink)
	add(1, w.removeStandby)
	for range 1000 {
		events[w.r.IntN(len(events))]()
		if w.checkPowerFailure(); w.continued != nil && w.seen.steps > w.continued.steps {
			w.err = fmt.Errorf("the world has seen step %d, but the guest continues from step %d", w.seen.steps, w.continued.steps)
		}
		if w.err != nil {
			return false, w.err
		}
	}
	return w.continued != nil, nil
}

func TestSimulation(t *testing.T) {
	takeovers := uint64(0)
	for seed := range *seeds {
		tookOver, err := simulate(seed, 0)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if tookOver {
			takeovers++
		}
	}
	if t.Logf("%d of %d runs had a takeover", takeovers, *seeds); takeovers < *seeds/10 {
		t.Error("too few runs have reached a takeover")
	}
}

func TestEveryRuleIsNeeded(t *testing.T) {
	for rule := HoldPackets; rule <= KeepBarriers; rule++ {
		var err error
		seed := uint64(0)
		for ; err == nil && seed < 20_000; seed++ {
			_, err = simulate(seed, rule)
		}
		if t.Logf("without rule %d, seed %d: %v", rule, seed-1, err); err == nil {
			t.Errorf("the checker does not notice that rule %d is broken", rule)
		}
	}
}
