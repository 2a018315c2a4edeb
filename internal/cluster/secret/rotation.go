package secret

import (
	"cmp"
	"iter"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file says how another key takes the place of the one that secrets are sealed with:
// functions on records. Each step is one change of the cluster's record, or of a secret, and
// whatever has ended on the way goes on from the records.
//
//	Spread  a server has made the next key; the others get it, and say so in their records
//	Switch  all have it: from now on what is new is sealed with it
//	Reseal  what was sealed before is sealed anew
//	Forget  nothing needs the former key: servers remove it

// Step is what is next.
type Step uint8

// The steps.
const (
	Rest Step = iota
	Spread
	Switch
	Reseal
	Forget
)

// Rotation is where a change of the key stands.
type Rotation struct {
	Step Step
	// Lack are the servers that do not have the next key yet. Confined servers never get it.
	Lack []*argonv1.Server
	// Old are the secrets that are still sealed with the former one.
	Old []*argonv1.Secret
}

// RotationOf finds out where it stands.
func RotationOf(c *argonv1.Cluster, servers iter.Seq[*argonv1.Server], secrets iter.Seq[*argonv1.Secret]) (r Rotation) {
	next, former := c.GetNextSecretKeyId(), c.GetFormerSecretKeyId()
	if next == "" && former == "" {
		return r // as nearly always: nobody need go through all records
	}
	for s := range servers {
		if next != "" && s.GetSecretKeyId() != next && !record.Confined(s) {
			r.Lack = append(r.Lack, s)
		}
	}
	for s := range secrets {
		if former != "" && slices.ContainsFunc(s.GetValues(), func(v *argonv1.SecretValue) bool { return v.GetKeyId() == former }) {
			r.Old = append(r.Old, s)
		}
	}
	switch {
	case len(r.Old) > 0:
		r.Step = Reseal
	case former != "":
		r.Step = Forget
	case len(r.Lack) > 0:
		r.Step = Spread
	case next != "":
		r.Step = Switch
	}
	return r
}

// Begin has a key take the place of the cluster's, if no other is about to: but one that nobody has
// any more. Nothing is sealed with that yet.
func Begin(c *argonv1.Cluster, id, lost string) {
	if c.GetFormerSecretKeyId() == "" && c.GetNextSecretKeyId() == lost {
		c.NextSecretKeyId = id
	}
}

// SwitchTo has new secrets be sealed with the next key, if that is still this one. authority is
// sealed with it.
func SwitchTo(c *argonv1.Cluster, next string, ca *argonv1.SecretValue) {
	if next != "" && c.GetNextSecretKeyId() == next {
		c.FormerSecretKeyId, c.SecretKeyId, c.NextSecretKeyId = c.GetSecretKeyId(), next, ""
		c.AppsCa = ca
	}
}

// keptForgotten bounds how many keys are named that servers are to remove: one that was away for
// longer has them still.
const keptForgotten = 16

// EndWith has servers remove the former key, if that is still this one.
func EndWith(c *argonv1.Cluster, former string) {
	if former == "" || c.GetFormerSecretKeyId() != former {
		return
	}
	all := append(c.GetForgottenSecretKeyIds(), former)
	c.FormerSecretKeyId, c.ForgottenSecretKeyIds = "", all[max(0, len(all)-keptForgotten):]
}

// Needed are the keys that a server is to have, and forgotten those that it is not to have.
func Needed(c *argonv1.Cluster) (needed, forgotten []string) {
	for _, id := range []string{c.GetSecretKeyId(), c.GetNextSecretKeyId(), c.GetFormerSecretKeyId()} {
		if id != "" {
			needed = append(needed, id)
		}
	}
	for _, id := range c.GetForgottenSecretKeyIds() {
		if !slices.Contains(needed, id) {
			forgotten = append(forgotten, id)
		}
	}
	return needed, forgotten
}

// Newest returns the ID of the cluster's newest key: the next one during a rotation.
func Newest(c *argonv1.Cluster) string { return cmp.Or(c.GetNextSecretKeyId(), c.GetSecretKeyId()) }
