package catalog

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file resolves names within projects (docs/decisions/0092). A project is identified by its
// key, which is its name, or "" for the default project. See record.ProjectKey.

// projectKinds lists the kinds whose records belong to a project.
var projectKinds = []string{
	KindMachine, KindApp, KindVolume, KindCheckpoint, KindImage, KindSecret, KindNetwork, KindFloatingIP, KindFirewallRule,
	KindRoute,
}

// OwnedByProjects reports whether the records of a kind belong to projects.
func OwnedByProjects(kind string) bool { return slices.Contains(projectKinds, StoredAs(kind)) }

// In returns a state with the same records that resolves names in the given project. Lookups by ID
// and iteration still cover all projects. The state of a View resolves names in the default
// project. The result must not be modified, and must not be used after st is modified.
func (st *State) In(project string) *State {
	if st == nil || st.project == project {
		return st
	}
	return st.cloneIn(project)
}

// InProjectOf is like In for the project that owns r.
func (st *State) InProjectOf(r record.Named) *State { return st.In(r.GetMeta().GetProject()) }

// Project returns the key of the project in which st resolves names.
func (st *State) Project() string { return st.project }

// Owns reports whether r exists and belongs to the project in which st resolves names.
func (st *State) Owns(r record.Named) bool {
	return r.GetMeta() != nil && r.GetMeta().GetProject() == st.project
}

// NewMeta returns the metadata for a new record in the project in which st resolves names.
func (st *State) NewMeta(name string) *argonv1.Meta {
	return &argonv1.Meta{Id: NewID(), Name: name, Project: st.project}
}

// ProjectByKey returns a project, or nil if it does not exist. The default project always exists.
// It has no stored record, and so no revision, until its settings are changed.
func (st *State) ProjectByKey(key string) *catalogv1.Project {
	p := Named(&st.Projects, record.ProjectName(key))
	if p == nil && key == "" {
		return &catalogv1.Project{Meta: &argonv1.Meta{Id: record.DefaultProject, Name: record.DefaultProject}, Spec: &argonv1.ProjectSpec{}}
	}
	return p
}

// ProjectIdentity returns a text that no other project has, not even a later one with the same name. It suits whatever
// outlives a project outside the catalog. Like the key, it is empty for the default project.
func (st *State) ProjectIdentity(key string) string {
	if key == "" {
		return ""
	}
	return key + "@" + st.ProjectByKey(key).GetMeta().GetId()
}

// Named returns the record with the given name, or nil if there is none. It looks in the project
// that was selected with State.In.
func Named[T any](r *Records[T], name string) T { return NamedIn(r, r.project, name) }

// NamedIn returns the record with the given name in a project, or nil if there is none.
func NamedIn[T any](r *Records[T], project, name string) T {
	for v := range r.Linked(toName(project, name)) {
		return v
	}
	var none T
	return none
}

// FreeName returns the wanted name, with a numeric suffix if a record in the project already has that name.
func FreeName[T any](r *Records[*T], project, wanted string) string {
	name := wanted
	for n := 2; NamedIn(r, project, name) != nil; n++ {
		name = record.WithSuffix(wanted, strconv.Itoa(n))
	}
	return name
}

// IDOfName returns the ID of the record with the given kind and name, or "" if there is none. It ignores the
// project for a cluster-wide kind.
func (st *State) IDOfName(kind, project, name string) string {
	k := kindOf(Ref{Kind: kind})
	if k == nil {
		return ""
	}
	return k.idOfName(st, scopeOf(kind, project), name)
}

// scopeOf returns the project in which a name of a kind is resolved, which is "" for a cluster-wide kind.
func scopeOf(kind, project string) string {
	if OwnedByProjects(kind) {
		return project
	}
	return ""
}

func (t descriptor[T]) idOfName(st *State, project, name string) string {
	return t.id(NamedIn(t.records(st), project, name))
}

// NamedFrom yields the records of the selected project in name order, starting at the given name.
func NamedFrom[T any](r *Records[T], name string) iter.Seq[T] {
	return func(yield func(T) bool) {
		prefix := toName(r.project, "")
		r.links.Ascend(prefix+name, func(key string, v any) bool { return strings.HasPrefix(key, prefix) && yield(v.(T)) })
	}
}

// InProject yields the records of the project that was selected with State.In, in name order.
func (r *Records[T]) InProject() iter.Seq[T] { return NamedFrom(r, "") }

// projectOf returns the key of the project that owns r, or "" for a cluster-wide kind.
func (t descriptor[T]) projectOf(r T) string {
	if named, ok := any(r).(record.Named); ok && OwnedByProjects(t.kind) {
		return named.GetMeta().GetProject()
	}
	return ""
}

// nameKeyOf returns the etcd key that makes the name of r unique.
func (t descriptor[T]) nameKeyOf(r T) string {
	return t.nameKey(record.Qualify(t.projectOf(r), t.nameOf(r)))
}

// projectGuards returns the precondition that the project of a new record still exists.
func projectGuards(project string) []guard {
	if project == "" || project == record.InternalProject {
		return nil
	}
	return []guard{{key: nameKey(KindProject, project), present: true, refused: conflict}}
}

// RequireProject makes the transaction fail if the settings of the selected project differ from those in st.
func (x *Txn) RequireProject(st *State) *Txn {
	name := record.ProjectName(st.Project())
	g := guard{key: nameKey(KindProject, name), refused: conflict} // The default project has no record at first.
	if meta := Named(&st.Projects, name).GetMeta(); meta.GetRevision() != 0 {
		g.key, g.revision = projects.key(meta.GetId()), meta.GetRevision()
	}
	x.changes = append(x.changes, change{what: "project " + name, guards: []guard{g}})
	return x
}

// RequireNoNew makes the transaction fail if the selected project has gained a record of a kind since st was read. For the
// default project, whose names have no prefix, the records of all projects count.
func (x *Txn) RequireNoNew(st *State, kind string) *Txn {
	g := noKeyUnder(nameKey(kind, record.Qualify(st.Project(), "")))
	g.revision = st.Revision
	x.changes = append(x.changes, change{what: "the project", guards: []guard{g}})
	return x
}

// projectClaims prevents the removal of a project in which a record was created concurrently.
func projectClaims() claims[*catalogv1.Project] {
	return claims[*catalogv1.Project]{contents: func(p *catalogv1.Project) (prefixes []string) {
		for _, kind := range projectKinds {
			prefixes = append(prefixes, namesPrefix+kind+"/"+p.GetMeta().GetName()+"/")
		}
		return prefixes
	}}
}

// relaxProjectGuards lets a transaction create or delete a project together with records in it. etcd evaluates the
// guards before any of the writes.
func (x *Txn) relaxProjectGuards() {
	for i := range x.changes {
		project := &x.changes[i]
		p, ok := project.record.(*catalogv1.Project)
		if !ok {
			continue
		}
		needsProject := func(g guard) bool { return g.present && g.key == nameKey(KindProject, p.GetMeta().GetName()) }
		for j, other := range x.changes {
			switch {
			case project.verb == creating:
				x.changes[j].guards = slices.DeleteFunc(other.guards, needsProject)
			case project.verb == deleting && other.verb == deleting:
				for _, op := range other.ops {
					project.tolerate(string(op.KeyBytes()))
				}
			}
		}
	}
}

// tolerate cuts a key out of the ranges that must be empty.
func (c *change) tolerate(key string) {
	for i, g := range c.guards {
		if g.key < key && key < g.emptyTo {
			c.guards[i].emptyTo, g.key = key, key+"\x00"
			c.guards = append(c.guards, g)
		}
	}
}
