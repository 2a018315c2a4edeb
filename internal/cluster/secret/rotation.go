package secret

import (
	"cmp"
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file implements rotation of the secret encryption key as functions of catalog records. Each
// step is a single update of the cluster record or of one secret, so an interrupted rotation
// resumes from the records.
//
//	Distribute  a server has generated the next key; the others fetch it and report it in their records
//	Switch      all servers have the key, and new values are encrypted with it from now on
//	Reseal      existing values are re-encrypted with the new key
//	Retire      the former key is no longer in use, and servers delete it

// Step is the next action in a key rotation.
type Step uint8

// The steps of a rotation, in order. Idle means that no rotation is in progress.
const (
	Idle Step = iota
	Distribute
	Switch
	Reseal
	Retire
)

// Rotation describes the progress of a key rotation.
type Rotation struct {
	Step Step
	// Pending lists the servers that do not have the new encryption key yet. It excludes confined
	// servers, which never receive the key.
	Pending []*argonv1.Server
	// Old lists the secrets that are still encrypted with the former key.
	Old []*catalogv1.Secret
}

// RotationOf computes the progress of the key rotation from the catalog records.
func RotationOf(c *argonv1.Cluster, servers iter.Seq[*argonv1.Server], secrets iter.Seq[*catalogv1.Secret]) (r Rotation) {
	next, former := c.GetNextSecretKeyId(), c.GetFormerSecretKeyId()
	if next == "" && former == "" {
		return r // The common case needs no scan of the records.
	}
	for s := range servers {
		if next != "" && s.GetSecretKeyId() != next && !record.Confined(s) {
			r.Pending = append(r.Pending, s)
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
		r.Step = Retire
	case len(r.Pending) > 0:
		r.Step = Distribute
	case next != "":
		r.Step = Switch
	}
	return r
}

// Begin starts a rotation to the key with the given ID, unless a rotation is already in progress.
//
// The "lost" argument is normally empty. If no server has the new key of the current rotation any
// more, pass that key's ID. Begin then replaces the lost key, which is safe because nothing has
// been encrypted with it yet.
func Begin(c *argonv1.Cluster, id, lost string) {
	if c.GetFormerSecretKeyId() == "" && c.GetNextSecretKeyId() == lost {
		c.NextSecretKeyId = id
	}
}

// SwitchTo starts encrypting new secret values with the key whose ID is "next". It does nothing
// unless that key is still the target of the current rotation. ca is the CA for apps, encrypted
// with that key.
func SwitchTo(c *argonv1.Cluster, next string, ca *argonv1.SecretValue) {
	if next != "" && c.GetNextSecretKeyId() == next {
		c.FormerSecretKeyId, c.SecretKeyId, c.NextSecretKeyId = c.GetSecretKeyId(), next, ""
		c.AppsCa = ca
	}
}

// maxRetiredKeys limits the length of the list of retired keys, which tells servers which keys to
// delete. If a server is offline for more rotations than this, it never deletes the keys that have
// dropped off the list.
const maxRetiredKeys = 16

// Finish completes the rotation by marking the previous key for deletion. It does nothing unless
// the cluster record still lists the given key ID as its previous key.
func Finish(c *argonv1.Cluster, former string) {
	if former == "" || c.GetFormerSecretKeyId() != former {
		return
	}
	all := append(c.GetForgottenSecretKeyIds(), former)
	c.FormerSecretKeyId, c.ForgottenSecretKeyIds = "", all[max(0, len(all)-maxRetiredKeys):]
}

// Needed returns two lists of key IDs: the keys that a server must have, and the retired keys that
// it must delete.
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

// Newest returns the ID of the cluster's newest key. During a rotation, that is the key being
// rotated to.
func Newest(c *argonv1.Cluster) string { return cmp.Or(c.GetNextSecretKeyId(), c.GetSecretKeyId()) }
