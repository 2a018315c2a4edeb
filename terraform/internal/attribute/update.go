package attribute

import (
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
		switch v := field(config, a.Name); {
		case a.CreateOnly, a.Immutable, isSecret(a), v == nil && onlyChosen(a, now):
		case isObject(a.Field) || !c.satisfies(a, now, v):
			paths = append(paths, a.Path)
		}
	}
	return append(paths, keep(l, config, now, next, withSecrets)...), nil
}

func isSecret(a *Attribute) bool { return a.Secret || schema.NamesSecret(a.Field) }

// onlyChosen reports whether a field holds nothing but the cluster's choices.
func onlyChosen(a *Attribute, m protoreflect.Message) bool {
	if a.Chosen || !m.Has(a.Field) {
		return true
	}
	if !isObject(a.Field) || a.Field.IsList() || !a.Children.Contains(isChosen) {
		return false
	}
	for _, child := range a.Children {
		if !onlyChosen(child, m.Get(a.Field).Message()) {
			return false
		}
	}
	return true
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
