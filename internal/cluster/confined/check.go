package confined

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// errDenied marks a request that the caller's roles do not allow.
var errDenied = errors.New("not allowed for a server without the vote role")

// errStale means that the caller has read a newer revision of a record than this voter's view has.
var errStale = errors.New("the voter's copy of the catalog is older than the record being updated")

const (
	// maxRecords bounds the records in one update: a machine, a checkpoint and the machine's disks.
	maxRecords = 128
	// maxText is the maximum length in bytes of a status reason or a name that a confined server
	// writes into a shared record.
	maxText = 4 << 10
)

func denied(format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), errDenied)
}

// named is a record with a Meta.
type named interface {
	catalog.Record
	GetMeta() *argonv1.Meta
}

// checker validates one catalog update from a confined server.
//
// Each rule is a function that takes three versions of a record. The argument "was" is the current
// record, and "is" is the record that the server wants to write. The argument "next" starts as a
// copy of the current record. The rule copies each field that the server may change into "next".
// The update is allowed only if "next" then equals the requested record. A field that no rule
// copies therefore cannot be changed.
type checker struct {
	st     *catalog.State
	caller string
	update []named
}

// checkUpdate validates an update against the whole catalog and returns the records that it
// changes. It returns catalog.ErrConflict if the caller's records are out of date, and errStale if
// the voter's state st is out of date.
func checkUpdate(st *catalog.State, caller string, update []named) (changed []named, err error) {
	if len(update) == 0 || len(update) > maxRecords {
		return nil, denied("update %d records at once (want 1-%d)", len(update), maxRecords)
	}
	c := checker{st: st, caller: caller, update: update}
	for _, is := range update {
		next, err := c.record(is)
		if err != nil {
			return nil, err
		}
		if next != nil {
			changed = append(changed, next)
		}
	}
	return changed, nil
}

// record checks one requested record. It returns the record to store, or nil if the request changes
// nothing.
func (c checker) record(is named) (named, error) {
	id := is.GetMeta().GetId()
	switch is := is.(type) {
	case *argonv1.Server:
		return apply(catalog.KindServer, c.st.Servers.Get(id), is, c.server)
	case *catalogv1.Machine:
		was := c.st.Machines.Get(id)
		if visible := c.st.Visible(c.caller, was).(*catalogv1.Machine); visible != was {
			is = proto.CloneOf(is) // A failover target has read the machine without its private fields.
			is.Spec = unredact(is.GetSpec(), visible.GetSpec(), was.GetSpec())
		}
		return apply(catalog.KindMachine, was, is, c.machine)
	case *catalogv1.Volume:
		return apply(catalog.KindVolume, c.st.Volumes.Get(id), is, c.volume)
	case *catalogv1.Checkpoint:
		was := c.st.Checkpoints.Get(id)
		if visible := c.st.Visible(c.caller, was).(*catalogv1.Checkpoint); visible != was {
			is = proto.CloneOf(is)
			is.Machine = unredact(is.GetMachine(), visible.GetMachine(), was.GetMachine())
		}
		return apply(catalog.KindCheckpoint, was, is, c.checkpoint)
	case *catalogv1.FloatingIP:
		return apply(catalog.KindFloatingIP, c.st.FloatingIPs.Get(id), is, c.floatingIP)
	case *catalogv1.Image:
		was := c.st.Images.Get(id)
		if is.GetSource() != "" {
			return nil, denied("change field source of image %.64q", id)
		}
		is = proto.CloneOf(is) // The caller has read the image without its private fields.
		is.Source, is.Config = was.GetSource(), was.GetConfig()
		return apply(catalog.KindImage, was, is, c.image)
	}
	return nil, denied("update a record of an unknown kind")
}

// floatingIP lets a server acknowledge that it has released a floating IP.
func (c checker) floatingIP(was, _, next *catalogv1.FloatingIP) error {
	record.AcknowledgeRelease(next, c.caller)
	if len(next.GetPendingReleases()) == len(was.GetPendingReleases()) {
		return denied("change a floating IP that it does not have to release")
	}
	return nil
}

// unredact returns the stored form of a part of a record, if the caller has sent the part as it may see it. Any other value becomes
// the visible form, which every rule refuses alike. The result of an update thus never confirms a guess of a private field.
func unredact[T proto.Message](sent, visible, stored T) T {
	if proto.Equal(sent, visible) {
		return stored
	}
	return visible
}

// apply validates the update of one record with the given rule function.
func apply[T named](kind string, was, is T, rule func(was, is, next T) error) (named, error) {
	switch current, read := was.GetMeta().GetRevision(), is.GetMeta().GetRevision(); {
	case current == 0:
		return nil, fmt.Errorf("%s %.64q: %w", kind, is.GetMeta().GetId(), catalog.ErrNotFound)
	case current < read:
		return nil, errStale
	case current > read:
		return nil, fmt.Errorf("%s %s: %w", kind, is.GetMeta().GetId(), catalog.ErrConflict)
	case proto.Equal(was, is):
		return nil, nil
	}
	next := proto.CloneOf(was)
	err := rule(was, is, next)
	if err == nil && !proto.Equal(next, is) {
		err = denied("change field %s", differingField(next.ProtoReflect(), is.ProtoReflect()))
	}
	if err == nil {
		err = checkTimes(next.ProtoReflect())
	}
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", kind, was.GetMeta().GetId(), err)
	}
	return next, nil
}

// differingField returns the path of the first field in which two unequal messages differ.
func differingField(a, b protoreflect.Message) string {
	fields := a.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch both := a.Has(f) && b.Has(f); {
		case !a.Has(f) && !b.Has(f), both && a.Get(f).Equal(b.Get(f)):
		case both && f.Message() != nil && f.Cardinality() != protoreflect.Repeated:
			return string(f.Name()) + "." + differingField(a.Get(f).Message(), b.Get(f).Message())
		default:
			return string(f.Name())
		}
	}
	return "(unknown to this voter)"
}

// checkTimes refuses timestamps and durations that are out of range. They cannot be encoded as
// JSON, so a single one would break every listing that includes its record. It also refuses
// unknown fields in them, because the rules do not limit the size of a timestamp.
func checkTimes(m protoreflect.Message) (err error) {
	if t, ok := m.Interface().(interface{ CheckValid() error }); ok {
		if t.CheckValid() != nil || len(m.GetUnknown()) > 0 {
			return denied("store an invalid %s", m.Descriptor().Name())
		}
		return nil
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := 0; i < v.List().Len() && err == nil; i++ {
				err = checkTimes(v.List().Get(i).Message())
			}
		default:
			err = checkTimes(v.Message())
		}
		return err == nil
	})
	return err
}

// checkReport validates the size and the timestamps of a message that is written only by the
// calling server.
func checkReport(m proto.Message, maxBytes int) error {
	if size := proto.Size(m); size > maxBytes {
		return denied("store a %s of %d bytes (limit %d)", m.ProtoReflect().Descriptor().Name(), size, maxBytes)
	}
	return checkTimes(m.ProtoReflect())
}
