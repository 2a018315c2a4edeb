package controller

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// imageRetention is how long an automatically imported image is kept after its last use.
const imageRetention = 24 * time.Hour

// collectImage tracks the use of an automatically imported image, and deletes the image after
// imageRetention without use. It reports whether it has planned a change.
func (p *Planner) collectImage(i *catalogv1.Image) bool {
	if !i.GetAutomatic() {
		return false
	}
	name, expiry := i.GetMeta().GetName(), i.GetUnusedSince().AsTime().Add(imageRetention)
	switch unused := p.st.IsGarbage(i); {
	case unused != (i.GetUnusedSince() != nil):
		next := proto.CloneOf(i)
		if next.UnusedSince = nil; unused {
			next.UnusedSince = timestamppb.New(p.now)
		}
		p.ledger.PutImage(next)
		p.act(Action{Why: fmt.Sprintf("image %s: record whether it is in use", name), Put: []proto.Message{next}})
		return true
	case !unused:
		return false
	case p.now.Before(expiry):
		p.at(expiry)
		return false
	}
	p.ledger.DeleteImage(i)
	p.act(Action{
		Why: fmt.Sprintf("image %s: collect", name), Delete: []proto.Message{i},
		Events: []*argonv1.Event{
			record.ImageEvent(i, argonv1.Severity_SEVERITY_INFO, "image-removed",
				"removed; imported automatically and no longer used"),
		},
	})
	return true
}

// automaticImages adds those of the given images that are subject to garbage collection.
func (t todo) automaticImages(st *catalog.State, ids ...string) {
	for _, id := range ids {
		if st.Images.Get(id).GetAutomatic() {
			t.add(catalog.KindImage, id)
		}
	}
}
