package rpc

import (
	"path"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/record"
)

// This file: what a server that never votes may ask of others (docs/decisions/0053). Whoever has broken
// into it can call in anybody's name, so nothing is changed by what it hands on.

// looksOnly reports whether a procedure changes nothing, and gives no secret away.
func looksOnly(procedure string) bool {
	name := path.Base(procedure)
	return slices.ContainsFunc([]string{"Find", "Get", "List", "Read", "Show", "Status", "Trace", "Watch"}, func(verb string) bool { return strings.HasPrefix(name, verb) })
}

// mayHandOn refuses what is asked through a server that never votes. What has its own credential in it
// needs no other.
func (a *API) mayHandOn(by Caller, procedure string) error {
	if looksOnly(procedure) || forNobody(procedure) {
		return nil
	}
	return a.unlessConfined(by)
}

// maySay refuses what such a server asks for itself.
func (a *API) maySay(c Caller, procedure string) error {
	switch procedure {
	case argonv1connect.CatalogServiceFollowCatalogProcedure, argonv1connect.ImageServiceFetchImageProcedure,
		argonv1connect.SecretServiceFetchSecretKeyProcedure, argonv1connect.ClusterServiceBackupClusterProcedure: // which leaves the keys out
		return nil
	}
	if looksOnly(procedure) {
		return nil
	}
	return a.unlessConfined(c)
}

func (a *API) unlessConfined(c Caller) error {
	p, err := a.parts()
	if err != nil {
		return err
	}
	st := p.View.State()
	s := st.Servers.Get(c.ID)
	if !record.Confined(s) {
		return nil
	}
	return failure(reasonNotAllowed, "server %s never votes, so nothing is changed through it: run the command on %s", s.GetMeta().GetName(), votersNamed(st))
}

// votersNamed are the voters, as in "s1, s2 or s3".
func votersNamed(st *catalog.State) string {
	var names []string
	for _, s := range st.Voters() {
		names = append(names, s.GetMeta().GetName())
	}
	slices.Sort(names)
	return english.WordSeries(names, "or")
}
