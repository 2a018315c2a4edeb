package attribute

import (
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
)

// Update prepares the update of the message now. It fills in next, which must be empty, and returns the paths for the field
// mask. Secrets are sent only if withSecrets is set.
func (c Codec) Update(l List, config Value, now, next protoreflect.Message, withSecrets bool) (paths []string, _ error) {
	if err := c.Decode(l, config, next); err != nil {
		return nil, err
	}
	for _, a := range l {
		if !a.CreateOnly && !a.Immutable && !c.holds(a, field(config, a.Name), now) {
			paths = append(paths, a.Path)
		}
	}
	return append(paths, keep(l, config, now, next, withSecrets)...), nil
}

func isSecret(a *Attribute) bool { return a.Secret || schema.NamesSecret(a.Field) }

// holds reports whether a field of m has the configured values, and otherwise only the cluster's choices. It may be false
// because of a default, which only a dry run recognizes.
func (c Codec) holds(a *Attribute, config Value, m protoreflect.Message) bool {
	allHold := func(config Value, m protoreflect.Message) bool {
		return !slices.ContainsFunc(a.Children, func(child *Attribute) bool { return !c.holds(child, field(config, child.Name), m) })
	}
	switch f, v := a.Field, m.Get(a.Field); {
	case isSecret(a), config == nil && (a.Chosen || a.CreateOnly || !m.Has(f)):
		return true
	case !isObject(f):
		return c.Satisfies(a, m, config)
	case !f.IsList():
		return m.Has(f) && (config != nil || a.Children.Contains(isChosen)) && allHold(config, v.Message())
	}
	list, _ := config.([]Value)
	for i := range min(len(list), m.Get(a.Field).List().Len()) {
		if !allHold(list[i], m.Get(a.Field).List().Get(i).Message()) {
			return false
		}
	}
	return len(list) == m.Get(a.Field).List().Len()
}

// WithSecrets adds the write-only values of a configuration to a plan, which lacks them. It modifies the plan.
func (l List) WithSecrets(plan Object, config Value) Object {
	for _, a := range l {
		if a.Secret {
			put(plan, a.Name, field(config, a.Name))
		} else if inner, ok := plan[a.Name].(Object); ok {
			a.Children.WithSecrets(inner, field(config, a.Name))
		}
	}
	return plan
}

// keep copies the values that an update must not change to next. It returns the paths of the secrets that remain in next.
func keep(l List, config Value, now, next protoreflect.Message, withSecrets bool) (secrets []string) {
	for _, a := range l {
		switch f, v := a.Field, field(config, a.Name); {
		case a.CreateOnly, a.Immutable, a.Chosen && v == nil, isSecret(a) && !withSecrets:
			if next.Clear(f); now.Has(f) && !isSecret(a) {
				next.Set(f, now.Get(f))
			}
		case isSecret(a) && v != nil:
			secrets = append(secrets, a.Path)
		case isObject(f) && !f.IsList() && next.Has(f):
			secrets = append(secrets, keep(a.Children, v, now.Get(f).Message(), next.Mutable(f).Message(), withSecrets)...)
		}
	}
	return secrets
}
