// Package externalshares holds the rules of external shares. The validation of an app's mounts belongs in package
// machines, and the check of a project's grants in package resource.
package externalshares

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// Kind returns the rules of external shares. A write does not contact the file server.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.ExternalShare, *argonv1.ExternalShare]{
		Validate: validate, Plan: plan, Delete: deletePassword, Show: show, Reveal: reveal, Warn: warn,
	}
}

func validate(e *catalogv1.ExternalShare) error {
	switch s := e.GetSpec(); {
	case s.GetHostPath() == "" && len(s.GetServers()) > 0:
		return errors.New("only a host path can name servers")
	case s.GetPassword() != "" && s.GetUsername() == "":
		return errors.New("a password needs an SMB user")
	}
	return sharerecord.Source(e.GetSpec()).Check()
}

// plan checks the withdrawn grants, and moves the password out of the record.
func plan(ctx context.Context, w standard.Write, old, e *catalogv1.ExternalShare) error {
	if err := cmp.Or(checkWithdrawals(w.State, old, e), checkMounts(w.State, old, e)); err != nil {
		return err
	}
	spec := e.GetSpec()
	keeps := spec.Password == nil
	password, err := secrets.TakeField(ctx, w, sharerecord.PasswordSecret(e), "spec.password", &spec.Password, spec.GetUsername() != "")
	if err != nil {
		return err
	}
	was, _ := sharerecord.Source(old.GetSpec()).Split()
	is, _ := sharerecord.Source(spec).Split()
	if keeps && password != "" && was != is {
		return resource.Invalidf("external share %s: the stored password is for %s: set the password when you change the host",
			e.GetMeta().GetName(), was)
	}
	return nil
}

// checkWithdrawals refuses to withdraw a grant that is in use, because the app would keep its mount.
func checkWithdrawals(st *catalog.State, old, e *catalogv1.ExternalShare) error {
	for _, user := range st.Referrers(catalog.KindExternalShare, e.GetMeta()) {
		project := record.ProjectName(user.GetMeta().GetProject())
		if slices.Contains(old.GetSpec().GetProjects(), project) && !slices.Contains(e.GetSpec().GetProjects(), project) {
			kind, name := st.KnownAs(user)
			return resource.Errorf(resource.ReasonInUse, "external share %s: project %s keeps its grant until %s %s has no mount of it",
				e.GetMeta().GetName(), project, kind, name)
		}
	}
	return nil
}

// checkMounts refuses a change that a running instance would ignore, because it keeps its mount.
func checkMounts(st *catalog.State, old, e *catalogv1.ExternalShare) error {
	was, is := old.GetSpec(), e.GetSpec()
	moves := sharerecord.Source(was).Source != sharerecord.Source(is).Source
	for _, user := range st.Referrers(catalog.KindExternalShare, e.GetMeta()) {
		m, _ := user.(*catalogv1.Machine)
		server := m.GetAssignment().GetServerId()
		if server != "" && (moves || is.GetReadOnly() && !was.GetReadOnly() || !sharerecord.AvailableOn(e, server)) {
			kind, name := st.KnownAs(m)
			return resource.Errorf(resource.ReasonInUse, "external share %s: %s %s would keep its present mount: stop it first",
				e.GetMeta().GetName(), kind, name)
		}
	}
	return nil
}

func deletePassword(_ context.Context, w standard.Write, e *catalogv1.ExternalShare) error {
	secrets.DeleteInternal(w.State, w.Txn, sharerecord.PasswordSecret(e))
	return nil
}

// show reveals nothing about servers, accounts or other projects to a tenant.
func show(st *catalog.State, caller authz.Rights, e *catalogv1.ExternalShare, out *argonv1.ExternalShare) bool {
	tenant := caller.Cluster == authz.None
	if tenant && !slices.Contains(e.GetSpec().GetProjects(), record.ProjectName(st.Project())) {
		return false
	}
	var apps []string
	for _, user := range st.Referrers(catalog.KindExternalShare, e.GetMeta()) {
		if _, name := st.KnownAs(user); !tenant || st.Owns(user) {
			apps = append(apps, name)
		}
	}
	slices.Sort(apps)
	out.Status = &argonv1.ExternalShareStatus{Apps: slices.Compact(apps)}
	schema.SetConditions(out, strings.Join(warn(out), "; "), "") // It needs the servers.
	if s := out.GetSpec(); tenant {
		s.Servers, s.Options, s.Username, s.Projects, out.Meta.LastChange = nil, nil, "", nil, nil
	}
	return true
}

func reveal(ctx context.Context, env *resource.Env, st *catalog.State, e *catalogv1.ExternalShare, out *argonv1.ExternalShare) {
	value, _ := secrets.OpenInternal(ctx, env.Secrets, st, sharerecord.PasswordSecret(e))
	out.Spec.Password = new(string(value))
}

func warn(e *argonv1.ExternalShare) []string {
	if e.GetSpec().GetHostPath() == "" || len(e.GetSpec().GetServers()) > 0 {
		return nil
	}
	return []string{fmt.Sprintf("no app can mount external share %s: name the servers that have %s",
		e.GetMeta().GetName(), e.GetSpec().GetHostPath())}
}
