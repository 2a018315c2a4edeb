package commit

import "fmt"

// Primary decides when the effects of a guest may happen. An effect of type E is a write to a volume, or the release of packets.
// Methods return the effects that have become due, in order. The zero value is ready for the first message.
type Primary[E any] struct {
	// Break is a rule to break, or 0.
	Break Rule

	state primaryState
	// sent and acknowledged count messages. complete is the number of the first complete Commit, or 0.
	sent, acknowledged, complete uint64
	held                         []heldEffect[E]
}

type primaryState uint8

const (
	streaming primaryState = iota
	// failed means that the standby receives nothing more, but may still take over.
	failed
	// alone means that the standby can never take over.
	alone
)

// heldEffect is due once the given number of messages has been acknowledged.
type heldEffect[E any] struct {
	after  uint64
	effect E
}

// Send counts a message, and reports whether it must be appended to the stream.
func (p *Primary[E]) Send(m Message) bool {
	if p.state != streaming {
		return false
	}
	p.sent++
	if p.complete == 0 && m.Kind == Commit && (m.Complete || p.Break == AwaitComplete) {
		p.complete = p.sent
	}
	return true
}

// Write takes a write whose Undo messages have been passed to Send.
func (p *Primary[E]) Write(write E) []E { return p.hold(HoldWrites, write) }

// Packets takes the packets that precede the Commit that was last passed to Send.
func (p *Primary[E]) Packets(release E) []E { return p.hold(HoldPackets, release) }

func (p *Primary[E]) hold(rule Rule, effect E) []E {
	if p.state == alone || p.Break == rule {
		return []E{effect}
	}
	p.held = append(p.held, heldEffect[E]{p.sent, effect})
	return p.due()
}

// Acknowledge takes the number of messages that the standby has received.
func (p *Primary[E]) Acknowledge(count uint64) ([]E, error) {
	if count <= p.acknowledged || count > p.sent {
		return nil, fmt.Errorf("the standby has acknowledged %d of %d messages, after %d", count, p.sent, p.acknowledged)
	}
	p.acknowledged = count
	return p.due(), nil
}

func (p *Primary[E]) due() (effects []E) {
	for len(p.held) > 0 && (p.state == alone || p.state == streaming && p.held[0].after <= p.acknowledged) {
		effects, p.held = append(effects, p.held[0].effect), p.held[1:]
	}
	return effects
}

// Waiting reports whether the standby owes an acknowledgement for an effect.
func (p *Primary[E]) Waiting() bool { return p.state == streaming && len(p.held) > 0 }

// Protected reports whether the catalog may call the standby valid. It stays valid after a failure, because all effects are held.
func (p *Primary[E]) Protected() bool { return p.complete != 0 && p.acknowledged >= p.complete }

// Fail ends the stream.
func (p *Primary[E]) Fail() []E {
	if p.state == streaming {
		p.state = failed
	}
	if p.Break == AwaitRemoval {
		p.state = alone
	}
	return p.due()
}

// Record is what a version of the machine's record says. It must not be older than the one that has named the standby.
type Record struct {
	// Owner is set if the machine is assigned to the primary's guest, and Named if the record names the standby.
	Owner, Named bool
}

// Observe takes the machine's record.
func (p *Primary[E]) Observe(r Record) []E {
	if !r.Named && (r.Owner || p.Break == StayOwner) {
		p.state = alone
	}
	return p.due()
}

// Alone reports whether the guest continues without the standby.
func (p *Primary[E]) Alone() bool { return p.state == alone }
