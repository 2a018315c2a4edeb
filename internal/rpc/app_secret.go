package rpc

import (
	"cmp"
	"path"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/host/signals"
)

// This file: the secrets that copies of a program find.

// maxSecretUses is more than a program needs.
const maxSecretUses = 100

var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// appSecrets has a program's copies get the last value of each secret that it uses.
func appSecrets(st *catalog.State, g *argonv1.App) error {
	c, is := g.GetSpec().GetTemplate().GetContainer(), resource{"app", g.GetMeta().GetName()}
	if _, err := signals.Number(c.GetReloadSignal()); err != nil {
		return invalid("%s: %v: SIGHUP is one", is, err)
	}
	return checkSecrets(st, is, c, g.GetSpec().GetVolumes())
}

// checkSecrets completes which secrets a program finds where, with the versions that are the last
// now, and refuses what is not there or not possible.
func checkSecrets(st *catalog.State, is resource, c *argonv1.Container, volumes []*argonv1.AppVolume) error {
	seen := map[string]bool{}
	for _, e := range c.GetEnvironment() {
		name, _, _ := strings.Cut(e, "=")
		seen[name] = true
	}
	for _, v := range volumes {
		seen[path.Clean(v.GetPath())] = true
	}
	if len(c.GetSecrets()) > maxSecretUses {
		return invalid("%s: it uses %d secrets: at most %d", is, len(c.GetSecrets()), maxSecretUses)
	}
	for _, use := range c.GetSecrets() {
		s, ok := byName(&st.Secrets, use.GetName())
		if !ok {
			return failure(reasonNotFound, "%s: secret %q does not exist: make it with `argon secret set`", is, use.GetName())
		}
		use.Version = secret.Latest(s)
		if use.GetVariable() == "" {
			use.Path = path.Clean(cmp.Or(use.GetPath(), path.Join(apps.SecretsDir, use.GetName())))
		}
		where := cmp.Or(use.GetVariable(), use.GetPath())
		switch {
		case use.GetVariable() != "" && use.GetPath() != "":
			return invalid("%s: secret %s is in a variable or in a file: give one", is, use.GetName())
		case use.GetVariable() != "" && !variableName.MatchString(use.GetVariable()):
			return invalid("%s: secret %s: %.30q is no name of a variable", is, use.GetName(), use.GetVariable())
		case use.GetPath() != "" && (!path.IsAbs(use.GetPath()) || use.GetPath() == "/"):
			return invalid("%s: secret %s: %.30q is no path of a file from / on", is, use.GetName(), use.GetPath())
		case strings.Contains(use.GetPath(), ":"):
			return invalid("%s: secret %s: path %.60q contains a colon: remove options such as :ro; secret files are always read-only", is, use.GetName(), use.GetPath())
		case seen[where]:
			return invalid("%s: %s is given twice, as secret %s, too", is, where, use.GetName())
		}
		seen[where] = true
	}
	return nil
}

// holdSecrets has a change come to nothing if a secret that is used is removed or set at the same
// time.
func holdSecrets(st *catalog.State, s *argonv1.MachineSpec, txn *catalog.Txn) {
	held := map[string]bool{}
	for _, use := range s.GetContainer().GetSecrets() {
		if s, ok := byName(&st.Secrets, use.GetName()); ok && !held[use.GetName()] {
			txn.Put(proto.CloneOf(s))
			held[use.GetName()] = true
		}
	}
}
