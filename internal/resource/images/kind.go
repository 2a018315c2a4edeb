package images

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// Kind returns the rules of images.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Image, *argonv1.Image]{
		Check: checkExists, Derive: specOf, Expand: setReplicas, Delete: planDeletion, View: View,
	}
}

func checkExists(_ context.Context, _ standard.Write, old, i *catalogv1.Image) error {
	if old == nil {
		return resource.Invalidf("image %s needs contents: import it or pull it", i.GetMeta().GetName())
	}
	return nil
}

func specOf(_ *catalog.State, i *catalogv1.Image) proto.Message {
	return &argonv1.ImageSpec{Replicas: cmp.Or(i.GetDesiredReplicas(), resource.DefaultReplicas)}
}

// View returns the public form of an image, which hides any credentials in its source.
func View(st *catalog.State, i *catalogv1.Image) *argonv1.Image {
	status := schema.Pick(&argonv1.ImageStatus{}, i)
	status.Source = fetch.Redact(i.GetSource())
	var copies uint32
	for _, c := range i.GetCopies() {
		if c.GetReady() {
			copies++
		}
		status.Servers = append(status.Servers, resource.ServerName(st, c.GetServerId()))
	}
	out, pending := resource.Present(st, &argonv1.Image{Status: status}, i, specOf(st, i)), ""
	if wanted := out.GetSpec().GetReplicas(); copies < wanted {
		pending = fmt.Sprintf("%d of %d copies", copies, wanted)
	}
	schema.SetConditions(out, pending, "")
	return out
}

// setReplicas records an image's replica count. The controller adds and removes the copies.
func setReplicas(_ context.Context, w standard.Write, old, i *catalogv1.Image) error {
	if w.Sets(old, i, "spec.replicas") {
		i.DesiredReplicas = i.GetSpec().GetReplicas()
		markSurplusCopies(w.State, i)
	}
	i.Spec = nil
	return nil
}

// markSurplusCopies marks the copies beyond the image's replica count for removal, starting with
// those on servers that are down or drained. Copies that volumes read from are kept.
func markSurplusCopies(st *catalog.State, i *catalogv1.Image) {
	surplus := -int(i.GetDesiredReplicas())
	for _, c := range i.GetCopies() {
		if !c.GetMoving() {
			surplus++
		}
	}
	for _, unusableOnly := range []bool{true, false} {
		for _, c := range i.GetCopies() {
			usable := c.GetReady() && placement.CanStoreData(st, c.GetServerId())
			if surplus <= 0 || c.GetMoving() || unusableOnly && usable || lineage.ImageInUse(st, i.GetMeta().GetId(), c.GetServerId()) {
				continue
			}
			c.Moving = true
			surplus--
		}
	}
}

// planDeletion fails while volumes are based on the image, unless the request asks to flatten them first. The servers
// delete their copies once the record is gone.
func planDeletion(ctx context.Context, w standard.Write, i *catalogv1.Image) error {
	st, is := w.State, resource.Object{Kind: catalog.KindImage, Name: i.GetMeta().GetName()}
	if err := w.CheckUnused(ctx, is.Kind, i.GetMeta(), otherUsers(st, i)); err != nil {
		return err
	}
	if app := appNeedingRollbackImage(st, i.GetMeta().GetId()); app != nil {
		return resource.Errorf(resource.ReasonInUse,
			"%s may be needed to roll back app %s: wait until its update finishes",
			is, app.GetMeta().GetName())
	}
	w.Txn.Serialize(st.Revision) // An app may be starting to use the image.
	based := lineage.OnImage(st, i.GetMeta().GetId())
	if w.Report.WaitsFor = resource.NamesOf(based); len(based) == 0 {
		return nil
	}
	if !w.Deletion.GetFlatten() {
		return resource.Errorf(resource.ReasonInUse,
			"%s based on %s: remove each such volume first, or make it independent of the image with --flatten",
			lineage.DescribeClones(based), is)
	}
	i.Removing = true
	d := volumes.Drafts{}
	d.Flatten(based)
	d.Put(w.Txn)
	return nil
}
