package attribute

import (
	"reflect"

	"github.com/hashicorp/terraform-plugin-framework/path"

	"github.com/argon-cluster/argon/api/schema"
)

// Planner decides what a change of one resource does.
//
// Terraform plans each change again just before it applies it, and requires the known values to stay the same. A configured
// value therefore depends only on the prior state. A dry run, which may fail the first time because a dependency does not
// exist yet, decides only on the omitted values.
type Planner struct {
	Codec
	// Imported is set if the resource was imported, so that the state may lack the values that directed its creation.
	Imported bool
	// ExactReferences plans each reference as it is configured. Whether a name equals an ID depends on the other changes.
	ExactReferences bool
}

// Versions holds one attribute or object at several points.
type Versions struct {
	Config, Prior Value
	// Now and Next are the resource before and after a dry run, as Encode returns it. Next is Unknown without a dry run.
	Now, Next Value
}

func (v Versions) field(name string) Versions {
	return Versions{field(v.Config, name), field(v.Prior, name), field(v.Now, name), field(v.Next, name)}
}

func (v Versions) element(i int) Versions {
	next := v.Next
	if next != (Unknown{}) {
		next = element(next, i)
	}
	return Versions{element(v.Config, i), element(v.Prior, i), element(v.Now, i), next}
}

// Plan returns the planned values of an object. It equals the prior state if nothing changes.
func (p Planner) Plan(l List, v Versions) Object {
	object := Object{}
	for _, a := range l {
		put(object, a.Name, p.plan(a, v.field(a.Name), v.Prior == nil))
	}
	return object
}

func (p Planner) plan(a *Attribute, v Versions, inNewObject bool) Value {
	switch config := v.Config; {
	case a.Secret:
		return nil
	case config == Unknown{}:
		return config
	case config == nil:
		return planOmitted(a, v, inNewObject)
	case isObject(a.Field) && a.Field.IsList():
		list := []Value{}
		for i, e := range config.([]Value) {
			if _, known := e.(Object); known {
				e = p.Plan(a.Children, v.element(i))
			}
			list = append(list, e)
		}
		return list
	case isObject(a.Field):
		return p.Plan(a.Children, v)
	case v.Prior != nil && !p.changes(a, v) && (!p.ExactReferences || schema.RefersTo(a.Field) == nil):
		return v.Prior
	}
	return v.Config
}

func planOmitted(a *Attribute, v Versions, inNewObject bool) Value {
	switch {
	case !a.computed():
		return nil
	case a.CreateOnly:
		return v.Prior
	case inNewObject && (a.Chosen || !a.Field.IsList() && a.Children.Contains(isChosen) && a.Field.ContainingOneof() != nil):
		return Unknown{}
	case v.Prior == nil, reflect.DeepEqual(v.Now, v.Next):
		return v.Prior
	case v.Next == nil:
		return nil
	}
	return Unknown{}
}

func isChosen(a *Attribute) bool { return a.Chosen }

// changes reports whether the configured value of an attribute without children differs from the state.
func (p Planner) changes(a *Attribute, v Versions) bool {
	forgotten := p.Imported && a.CreateOnly && p.same(a, v.Prior, nil)
	return !forgotten && !p.same(a, v.Prior, v.Config)
}

// Replacements returns the paths of the attributes whose changes require a new resource.
func (p Planner) Replacements(l List, v Versions, parent path.Path) (paths path.Paths) {
	for _, a := range l {
		switch v := v.field(a.Name); {
		case a.Secret, v.Config == nil && (a.Chosen || a.CreateOnly):
		case isObject(a.Field) && !a.Field.IsList():
			paths = append(paths, p.Replacements(a.Children, v, parent.AtName(a.Name))...)
		case a.replaces() && p.changes(a, v):
			paths = append(paths, parent.AtName(a.Name))
		}
	}
	return paths
}
