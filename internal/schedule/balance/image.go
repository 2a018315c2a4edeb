package balance

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// images returns the candidate moves for a server's image copies. A copy that local replicas read
// from does not move.
func (b *balance) images(from string) (found []moveCandidate) {
	here := sharesOf(&b.loads[b.indexByID[from]])
	for i := range b.st.ImagesOn(from) {
		b.spent += objectEffort
		settled := !slices.ContainsFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool { return !c.GetReady() || c.GetMoving() })
		if i.GetRemoving() || !settled || b.planned[i.GetMeta().GetId()] {
			continue
		}
		found = append(found, moveCandidate{
			b.upperBound(here, b.ofImage(i, from)), func() (Move, bool) { return b.findImageMove(i, from) },
		})
	}
	return found
}

func (b *balance) findImageMove(i *catalogv1.Image, from string) (Move, bool) {
	if lineage.ImageInUse(b.st, i.GetMeta().GetId(), from) {
		return Move{}, false
	}
	defer b.ledger.Exclude(b.blockedTargets(from))()
	b.spent += 2 * len(b.loads)
	var stay, never []string
	for _, c := range i.GetCopies() {
		if never = append(never, c.GetServerId()); c.GetServerId() != from {
			stay = append(stay, c.GetServerId())
		}
	}
	size := i.GetSizeBytes()
	to, _ := b.ledger.PlaceReplicas(placement.Replicas{
		Image: true, Count: 1, NeedBytes: size, SizeBytes: size, Stay: stay, Never: never,
		Near: lineage.ImageUsers(b.st, i.GetMeta().GetId()),
	})
	if len(to) == 0 || b.moreCrowded(to[0], from, stay) {
		return Move{}, false
	}
	g, part := gain(sharesOf(&b.loads[b.indexByID[from]]), sharesOf(&b.loads[b.indexByID[to[0]]]), b.ofImage(i, from), b.ofImage(i, to[0]))
	worth := g / max(part, 1e-9)
	return Move{Image: i, From: from, To: to[0], Worth: worth, Bytes: size}, worth >= MinWorth
}

func (b *balance) ofImage(i *catalogv1.Image, serverID string) (s share) {
	part := float64(i.GetSizeBytes()) / float64(max(1, b.st.Servers.Get(serverID).GetCapacity().GetDiskBytes()))
	s[disk], s[promised] = part, part
	return s
}

func (b *balance) applyImageMove(m Move) {
	b.add(m.From, b.ofImage(m.Image, m.From), -1)
	b.add(m.To, b.ofImage(m.Image, m.To), 1)
	next := proto.CloneOf(m.Image)
	for _, c := range next.GetCopies() {
		if c.GetServerId() == m.From {
			c.ServerId = m.To
		}
	}
	b.ledger.PutImage(next)
}
