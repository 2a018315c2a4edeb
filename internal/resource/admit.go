package resource

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file checks each transaction of an API call against the rules of its project. The checks
// look at the resulting records and not at the request, so they cover every operation that can
// produce such a record: create, set, clone, import, roll back and apply.

// restrict marks a machine, an app or an image that is created by a caller who is not a cluster admin.
func restrict(r catalog.Record) {
	switch r := r.(type) {
	case *catalogv1.Machine:
		r.Restricted = true
	case *catalogv1.App:
		r.Restricted = true
	case *catalogv1.Image:
		r.Restricted = true
	}
}

// recordGrants updates the required grants of a machine or an app whose spec changes.
func recordGrants(st *catalog.State, r catalog.Record, admin bool) {
	switch r := r.(type) {
	case *catalogv1.Machine:
		if old := st.Machines.Get(r.GetMeta().GetId()); !proto.Equal(old.GetSpec(), r.GetSpec()) {
			r.RequiredGrants = tenancy.RequiredGrants(st, old, r, admin)
		}
	case *catalogv1.App:
		if old := st.Apps.Get(r.GetMeta().GetId()); !proto.Equal(old.GetSpec(), r.GetSpec()) {
			r.RequiredGrants = tenancy.RequiredGrants(st, old, r, admin)
		}
	}
}

// admit returns an error if a transaction crosses a project boundary, uses host access that was not
// granted, or exceeds the quota. Cluster admins need no grant.
func admit(st *catalog.State, txn *catalog.Txn, admin bool) error {
	next, writes := txn.Preview(st)
	writes = slices.DeleteFunc(writes, func(w catalog.Write) bool {
		return !catalog.OwnedByProjects(w.Kind) || !w.Deleted && proto.Equal(w.Old, w.New) || withProject(st, next, w)
	})
	if len(writes) == 0 {
		return nil
	}
	project := st.ProjectByKey(st.Project())
	if project == nil {
		return NotFound(catalog.KindProject, st.Project())
	}
	for _, w := range writes {
		if err := cmp.Or(checkReferences(next, w), checkImageOrigin(next, w)); err != nil {
			return err
		}
		if err := CheckEncrypted(next, project, w.New); err != nil && !w.Deleted && !w.Old.ProtoReflect().IsValid() {
			return err
		}
		if requiresEncryption(w.Old) && !requiresEncryption(w.New) {
			txn.Serialize(st.Revision) // The project may be about to require encryption.
		}
		if err := admitUUID(next, txn, w); err != nil {
			return err
		}
		if !admin {
			if err := checkHostAccess(st, project, w); err != nil {
				return err
			}
			if err := tenancy.CheckRecordSize(w); err != nil {
				return Invalidf("%s: %w", Object{w.Kind, w.New.(record.Named).GetMeta().GetName()}, err)
			}
		}
	}
	if !admin {
		if err := tenancy.CheckLimits(st, next); err != nil {
			return Errorf(ReasonTooMany, "project %s: %w", project.GetMeta().GetName(), err)
		}
	}
	if quota := project.GetSpec().GetQuota(); quota != nil {
		before, after := tenancy.UsageChange(st, next, writes)
		grows, err := tenancy.CheckQuota(quota, before, after)
		if err != nil {
			return quotaError(project, err)
		}
		if grows {
			txn.Touch(project) // Two transactions must not both use the same remainder of the quota.
		}
	}
	txn.RequireProject(st) // A grant may be withdrawn, or a quota set, before the commit.
	return nil
}

// CheckEncrypted returns an error if a project requires encryption, and r is a volume or a share that does not.
func CheckEncrypted(st *catalog.State, project *catalogv1.Project, r catalog.Record) error {
	v, _ := r.(*catalogv1.Volume)
	app, _ := r.(*catalogv1.App)
	switch name, store := project.GetMeta().GetName(), app.GetSubvolume().GetStore(); {
	case !project.GetSpec().GetRequireEncryption():
	case v != nil && !v.GetRemoving() && !v.GetStorage().GetEncrypted():
		return Errorf(ReasonUnsuitable, "project %s cannot require encryption unless its volume %s does: change that volume first",
			name, v.GetMeta().GetName())
	case store != "" && !driver.StoreEncrypted(catalog.Named(&st.Stores, store)):
		return Errorf(ReasonUnsuitable, "project %s cannot both require encryption and have share %s in the unencrypted store %s",
			name, app.GetMeta().GetName(), store)
	}
	return nil
}

func requiresEncryption(r catalog.Record) bool {
	v, _ := r.(*catalogv1.Volume)
	return v.GetStorage().GetEncrypted()
}

// withProject reports whether a record is created or deleted together with its project.
func withProject(st, next *catalog.State, w catalog.Write) bool {
	key := w.New.(record.Named).GetMeta().GetProject()
	return (st.ProjectByKey(key) == nil) != (next.ProjectByKey(key) == nil)
}

// isStored reports whether a project has a record. The default project has none until it is changed.
func isStored(project *catalogv1.Project) bool { return project.GetMeta().GetRevision() != 0 }

// AdmitAutomatic checks a transaction in which the controller changes the spec of app. No cluster admin
// has approved the change, so the app may keep its current privileges but gains only what a project
// member could request.
func AdmitAutomatic(st *catalog.State, txn *catalog.Txn, app *catalogv1.App) error {
	old, is := st.Apps.Get(app.GetMeta().GetId()), Object{catalog.KindApp, app.GetMeta().GetName()}
	project := st.ProjectByKey(st.Project())
	if isStored(project) {
		txn.Touch(project) // The controller commits only the transaction's writes, not its other conditions.
	}
	if tenancy.Reserved(st, old) == "" {
		return admit(st, txn, false)
	}
	had, has := tenancy.SpecOf(old).GetContainer(), tenancy.SpecOf(app).GetContainer()
	if has.GetBus() && !had.GetBus() || !containsAll(had.GetDevices(), has.GetDevices()) {
		return Errorf(ReasonNotAllowed, "%s: only a cluster admin may manage %s", is, tenancy.Reserved(st, app))
	}
	named := checkNamedGrants(st, tenancy.SpecOf(old), tenancy.SpecOf(app))
	if err := cmp.Or(named, checkGrants(st, project, is, catalog.Write{Old: old, New: app})); err != nil {
		return err
	}
	return admit(st, txn, true)
}

func containsAll[M proto.Message](list, wanted []M) bool {
	for _, w := range wanted {
		if !slices.ContainsFunc(list, func(m M) bool { return proto.Equal(m, w) }) {
			return false
		}
	}
	return true
}

func quotaError(project *catalogv1.Project, err error) error {
	if err == nil {
		return nil
	}
	name := project.GetMeta().GetName()
	return Errorf(ReasonQuotaExceeded, "%s: %w", Object{catalog.KindProject, name}, err).
		Suggest(Remedy(ActionShow, catalog.KindProject, name))
}

// CheckStorageQuota returns an error if the selected project cannot store size more bytes. It lets
// an import fail before the data is transferred.
func CheckStorageQuota(st *catalog.State, size uint64) error {
	project := st.ProjectByKey(st.Project())
	if project.GetSpec().GetQuota() == nil {
		return nil
	}
	used := tenancy.UsageOf(st)
	_, err := tenancy.CheckQuota(project.GetSpec().GetQuota(), used, tenancy.Usage{StorageBytes: used.StorageBytes + size})
	return quotaError(project, err)
}

// checkReferences rejects a workload that refers to another project's objects (invariant A3).
// Operations resolve references within the project, so this is a second line of defense.
func checkReferences(next *catalog.State, w catalog.Write) error {
	r, spec := w.New.(record.Named), tenancy.SpecOf(w.New)
	if created := !w.Old.ProtoReflect().IsValid(); created && !next.Owns(r) && r.GetMeta().GetProject() != record.InternalProject {
		return fmt.Errorf("create %s %s: the record is not in the project of the call", w.Kind, r.GetMeta().GetName())
	}
	if w.Deleted || proto.Equal(spec, tenancy.SpecOf(w.Old)) {
		return nil
	}
	next = next.InProjectOf(r)
	for _, nic := range spec.GetNetworks() {
		if id := nic.GetNetworkId(); next.Networks.Has(id) && tenancy.Network(next, id) == nil {
			return NotFound(catalog.KindNetwork, id)
		}
	}
	for _, id := range spec.GetVolumeIds() {
		if v := next.Volumes.Get(id); v != nil && !next.Owns(v) {
			return NotFound(catalog.KindVolume, id)
		}
	}
	if i := next.Images.Get(spec.GetContainer().GetImageId()); i != nil && !next.Owns(i) {
		return NotFound(catalog.KindImage, i.GetMeta().GetId())
	}
	return nil
}

// checkImageOrigin keeps a member's image from gaining the privileges of a reserved app. A member can make any
// name, tag or URL resolve to that image.
func checkImageOrigin(next *catalog.State, w catalog.Write) error {
	app, isApp := w.New.(*catalogv1.App)
	if !isApp || w.Deleted {
		return nil
	}
	imageOf := func(r catalog.Record) string { return tenancy.SpecOf(r).GetContainer().GetImageId() }
	i, what := next.Images.Get(imageOf(app)), tenancy.Reserved(next, app)
	if !i.GetRestricted() || what == "" || imageOf(w.Old) == imageOf(app) && tenancy.Reserved(next, w.Old) != "" {
		return nil
	}
	return Errorf(ReasonNotAllowed, "%s: %s cannot run image %s, which a member of the project has added: "+
		"import the image yourself, under another name", Object{w.Kind, app.GetMeta().GetName()}, what, i.GetMeta().GetName())
}

// admitUUID keeps system UUIDs unique in a project.
func admitUUID(next *catalog.State, txn *catalog.Txn, w catalog.Write) error {
	m, isMachine := w.New.(*catalogv1.Machine)
	old, _ := w.Old.(*catalogv1.Machine)
	switch {
	case !isMachine || w.Deleted || record.SystemUUID(m) == record.SystemUUID(old):
		return nil
	case old == nil && m.GetSpec().GetSystemUuid() == "" && m.GetOriginalId() == "":
		return nil // The UUID is derived from a new ID.
	}
	if other := MachineWithUUID(next, record.SystemUUID(m), m.GetMeta().GetId()); other != nil {
		return Errorf(ReasonInUse, "%s: machine %s has the same system UUID: choose another one",
			Object{w.Kind, m.GetMeta().GetName()}, other.GetMeta().GetName())
	}
	txn.Serialize(next.Revision)
	return nil
}

// MachineWithUUID returns the machine in the selected project that has a system UUID, or nil.
func MachineWithUUID(st *catalog.State, uuid, exceptID string) *catalogv1.Machine {
	if uuid == "" {
		return nil
	}
	for m := range st.Machines.InProject() {
		if m.GetMeta().GetId() != exceptID && strings.EqualFold(record.SystemUUID(m), uuid) {
			return m
		}
	}
	return nil
}

func errNotGranted(is Object, need tenancy.Need, project *catalogv1.Project) error {
	name := project.GetMeta().GetName()
	return Errorf(ReasonNotAllowed, "%s needs %s, which is not allowed in project %s", is, need.What, name).
		Suggest(RemedyWith(ActionAllowHostAccess, catalog.KindProject, name, record.FormatEnum(need.Feature)))
}

// CheckRequestedGrants applies checkNamedGrants to a request. A kind calls it first, because the errors that precede
// admission would reveal which device pools and external shares exist (A2).
func CheckRequestedGrants(ctx context.Context, st *catalog.State, old, next *argonv1.MachineSpec) error {
	if len(next.GetDevicePools())+len(next.GetShares()) == 0 || IsClusterAdmin(ctx, st) {
		return nil
	}
	return checkNamedGrants(st, old, next)
}

// checkNamedGrants rejects new uses of the device pools and external shares that are not granted to the selected project.
// A workload keeps what a cluster admin gave it. A changed mount is new, because it may reach other files.
func checkNamedGrants(st *catalog.State, old, next *argonv1.MachineSpec) error {
	const notGranted = "a cluster admin has not granted %s %.64q to project %s"
	project, had := record.ProjectName(st.Project()), slices.Clone(old.GetDevicePools())
	for _, name := range next.GetDevicePools() {
		if i := slices.Index(had, name); i >= 0 {
			had = slices.Delete(had, i, i+1)
		} else if !slices.Contains(placement.DevicePool(st, name).GetSpec().GetProjects(), project) {
			return Errorf(ReasonNotAllowed, notGranted, "device pool", name, project)
		}
	}
	for _, use := range next.GetShares() {
		name := use.GetExternal()
		isNew := name != "" && !containsAll(old.GetShares(), []*argonv1.ShareMount{use})
		if isNew && !slices.Contains(sharerecord.External(st, name).GetSpec().GetProjects(), project) {
			return Errorf(ReasonNotAllowed, notGranted, "external share", name, project)
		}
	}
	return nil
}

// checkHostAccess rejects new uses of host features that the project lacks. A workload keeps the
// features that a cluster admin gave it.
func checkHostAccess(st *catalog.State, project *catalogv1.Project, w catalog.Write) error {
	is := Object{w.Kind, w.New.(record.Named).GetMeta().GetName()}
	if err := checkNamedGrants(st, tenancy.SpecOf(w.Old), tenancy.SpecOf(w.New)); err != nil {
		return err
	}
	if what := cmp.Or(tenancy.Reserved(st, w.Old), tenancy.Reserved(st, w.New)); what != "" {
		return Errorf(ReasonNotAllowed, "%s: only a cluster admin may manage %s", is, what)
	}
	return checkGrants(st, project, is, w)
}

// starts reports whether a write starts or restarts a machine.
func starts(old, m *catalogv1.Machine) bool {
	return record.ToRun(m) && !record.ToRun(old) || record.Restarting(m.GetAssignment()) && !record.Restarting(old.GetAssignment())
}

// checkGrants rejects a write that adds the use of a host feature for which the project has no grant, or that starts
// a machine whose grant has been withdrawn.
func checkGrants(st *catalog.State, project *catalogv1.Project, is Object, w catalog.Write) error {
	had := tenancy.NeedsOf(st, w.Old)
	var required []argonv1.HostAccess
	if m, ok := w.New.(*catalogv1.Machine); ok && starts(w.Old.(*catalogv1.Machine), m) {
		required = m.GetRequiredGrants()
	}
	for _, need := range tenancy.NeedsOf(st, w.New) {
		needsGrant := !slices.Contains(had, need) || slices.Contains(required, need.Feature)
		if needsGrant && !record.HasHostAccess(project, need.Feature) {
			return errNotGranted(is, need, project)
		}
	}
	return nil
}
