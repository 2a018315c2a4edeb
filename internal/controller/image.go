package controller

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// ImageCopies is the default number of servers that keep an image: enough to survive the loss of one.
const ImageCopies = 2

// image keeps copies of an image on enough servers, or completes the image's removal. A copy that
// is the base of replicas on the same server is kept for as long as that server exists.
func (p *Planner) image(i *catalogv1.Image) {
	if i.GetRemoving() {
		p.removeImage(i)
		return
	}
	if p.collectImage(i) {
		return
	}
	next, wanted := proto.CloneOf(i), cmp.Or(int(i.GetDesiredReplicas()), ImageCopies)
	next.Copies = slices.DeleteFunc(next.Copies, func(c *argonv1.ImageCopy) bool {
		gone := p.st.Servers.Get(c.GetServerId()) == nil
		leaves := p.evacuated(c.GetServerId()) || p.lostPastGrace(c.GetServerId())
		if gone || !leaves && !c.GetMoving() {
			return gone
		}
		if lineage.ImageInUse(p.st, i.GetMeta().GetId(), c.GetServerId()) {
			if c.Moving = false; leaves {
				p.wait() // replan until no replica on that server reads from the copy
			}
			return false
		}
		return leaves && p.readyElsewhere(i, c) || p.readyCopies(i) >= wanted
	})
	var stay, never []string
	for _, c := range next.GetCopies() {
		if never = append(never, c.GetServerId()); !p.lostPastGrace(c.GetServerId()) && !p.evacuated(c.GetServerId()) && !c.GetMoving() {
			stay = append(stay, c.GetServerId())
		}
	}
	if missing := wanted - len(stay); missing > 0 && p.readyElsewhere(next, nil) {
		// If there are too few servers for the desired number of copies, use the available ones
		// until more join.
		found, _ := p.ledger.PlaceReplicas(placement.Replicas{
			Image: true, Count: missing, NeedBytes: i.GetSizeBytes(), SizeBytes: i.GetSizeBytes(), Stay: stay, Never: never,
			Near: lineage.ImageUsers(p.st, i.GetMeta().GetId()),
		})
		if len(found) < missing {
			p.wait()
		}
		for _, id := range found {
			next.Copies = append(next.Copies, &argonv1.ImageCopy{ServerId: id})
		}
	}
	if proto.Equal(i, next) {
		return
	}
	p.ledger.PutImage(next)
	p.act(Action{
		Why: fmt.Sprintf("image %s: update copies", i.GetMeta().GetName()),
		Put: []proto.Message{next},
	})
}

// readyCopies counts the complete copies of an image that are on live servers and are not being
// moved.
func (p *Planner) readyCopies(i *catalogv1.Image) (n int) {
	for _, c := range i.GetCopies() {
		if c.GetReady() && !c.GetMoving() && placement.Alive(p.st, c.GetServerId()) && !p.evacuated(c.GetServerId()) {
			n++
		}
	}
	return n
}

// removeImage deletes an image's record once no volume needs the image. The servers then delete
// their copies.
func (p *Planner) removeImage(i *catalogv1.Image) {
	if len(lineage.OnImage(p.st, i.GetMeta().GetId())) > 0 {
		return
	}
	p.ledger.DeleteImage(i)
	p.act(Action{
		Why:    fmt.Sprintf("image %s removed", i.GetMeta().GetName()),
		Delete: []proto.Message{i},
		Events: []*argonv1.Event{
			record.ImageEvent(i, argonv1.Severity_SEVERITY_INFO, "image-removed", "removed; no longer used by any volume"),
		},
	})
}

// readyElsewhere reports whether a live server has a complete copy of the image, ignoring the given
// copy.
func (p *Planner) readyElsewhere(i *catalogv1.Image, but *argonv1.ImageCopy) bool {
	return slices.ContainsFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool {
		return c.GetServerId() != but.GetServerId() && c.GetReady() && placement.Alive(p.st, c.GetServerId())
	})
}
