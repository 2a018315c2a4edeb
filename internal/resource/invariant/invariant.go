// Package invariant checks that a cluster is consistent. It serves "argon cluster check" and the
// tests.
//
// Check is a pure function of one Snapshot. Cleanup is asynchronous, so a single snapshot can show a
// violation that is about to be resolved. Service reports only the violations that persist.
//
// The package repairs nothing, and leaves the validation of specs to the operations.
package invariant

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/kinds"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// These are the levels of a finding. See argonv1.FindingLevel.
const (
	Violation = argonv1.FindingLevel_FINDING_LEVEL_VIOLATION
	Warning   = argonv1.FindingLevel_FINDING_LEVEL_WARNING
	Pending   = argonv1.FindingLevel_FINDING_LEVEL_PENDING
)

// These are the names of the invariants.
const (
	// Valid means that every record passes the API's validation.
	Valid = "valid"
	// Reference means that every object that a record needs exists and is visible to its project.
	Reference = "reference"
	// Claim means that each name, address, published port and disk has one owner.
	Claim = "claim"
	// Quota means that no project exceeds its quota.
	Quota = "quota"
	// Privilege means that a workload uses only the host access that its project was granted.
	Privilege = "privilege"
	// Leak means that no resource outlives its owner.
	Leak = "leak"
	// Progress means that every task, job and removal ends.
	Progress = "progress"
)

// Snapshot is the input of Check.
type Snapshot struct {
	// State must hold the whole catalog.
	State *catalog.State
	// Reservations is the result of catalog.Store.Reservations at the revision of State.
	Reservations map[string]string
	// Hosts holds the resources of the servers that have responded, by server ID.
	Hosts map[string][]*peerv1.HostResource
}

// Check returns the findings for a snapshot, with violations first.
func Check(s Snapshot) []*argonv1.Finding {
	var r report
	for ref := range s.State.Damaged {
		r.about(s.State, ref.Kind, &argonv1.Meta{Name: ref.ID}).add(Violation, Valid, "the record cannot be decoded")
	}
	if len(r) == 0 { // Damaged records would cause misleading findings about other records.
		checkRecords(&r, s.State)
		checkClaims(&r, s)
		each(&r, s.State, catalog.KindServer, s.State.Servers.Values(), s.checkHost)
	}
	slices.SortFunc(r, func(a, b *argonv1.Finding) int {
		return cmp.Or(cmp.Compare(a.GetLevel(), b.GetLevel()), cmp.Compare(Format(a), Format(b)))
	})
	return r
}

// Violations returns the findings that are violations.
func Violations(findings []*argonv1.Finding) []*argonv1.Finding {
	return slices.DeleteFunc(slices.Clone(findings), func(f *argonv1.Finding) bool { return f.GetLevel() != Violation })
}

// Format describes a finding in one line. The line is the same for as long as the problem persists.
func Format(f *argonv1.Finding) string {
	return fmt.Sprintf("%s: %s %s: %s", f.GetInvariant(), f.GetKind(), f.GetName(), f.GetMessage())
}

type report []*argonv1.Finding

// subject adds the findings about one object to a report.
type subject struct {
	report *report
	// st resolves names in the object's project.
	st         *catalog.State
	kind, name string
}

func (r *report) about(st *catalog.State, kind string, meta *argonv1.Meta) subject {
	return subject{r, st.In(meta.GetProject()), kind, record.Qualify(meta.GetProject(), meta.GetName())}
}

// each checks all records of one kind.
func each[T schema.Object](r *report, st *catalog.State, kind string, all iter.Seq[T], check func(subject, T)) {
	for one := range all {
		s, project := r.about(st, kind, one.GetMeta()), one.GetMeta().GetProject()
		if catalog.OwnedByProjects(kind) && project != record.InternalProject {
			s.needs(catalog.KindProject, project, st.ProjectByKey(project) != nil)
		}
		checkSpec(s, one)
		check(s, one)
	}
}

// checkSpec applies the rules that the schema declares, and those of the write path.
func checkSpec(s subject, r schema.Object) {
	if k, err := kinds.All().Named(s.kind); err == nil {
		s.validate(standard.Validate(k, proto.CloneOf(r)))
	} else if spec := schema.Spec(r); spec != nil {
		s.validate(fieldlimit.Check(spec))
	}
	for _, ref := range schema.References(r) {
		s.needs(ref.Kind, ref.Name, ref.ByKind() || ref.OnDelete == argonv1.OnDelete_ON_DELETE_KEEP || s.st.Target(ref) != nil)
	}
}

func (s subject) add(level argonv1.FindingLevel, invariant, format string, args ...any) {
	*s.report = append(*s.report, &argonv1.Finding{
		Level: level, Invariant: invariant, Kind: s.kind, Name: s.name, Message: fmt.Sprintf(format, args...),
	})
}

// validate reports a validation error, if there is one.
func (s subject) validate(err error) {
	if err != nil {
		s.add(Violation, Valid, "%v", err)
	}
}

// needs reports a dangling reference. An empty key refers to nothing.
func (s subject) needs(kind, key string, exists bool) {
	if key != "" && !exists {
		s.add(Violation, Reference, "needs %s %s, which does not exist", kind, key)
	}
}

// ownedBy reports an object that has outlived its owner. An empty ID means that there is no owner.
func (s subject) ownedBy(kind, id string, exists bool) {
	if id != "" && !exists {
		s.add(Violation, Leak, "has outlived %s %s", kind, id)
	}
}

// pending reports unfinished work.
func (s subject) pending(work string, unfinished bool) {
	if unfinished {
		s.add(Pending, Progress, "the %s has not ended", work)
	}
}
