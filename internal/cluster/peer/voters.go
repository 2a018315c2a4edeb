package peer

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// VotersFor returns the live voters in the order in which a server should try them. The "source"
// argument names the voter from which the server receives catalog updates. That voter comes first,
// because it is known to respond. This also spreads the load, because different servers follow
// different voters. A witness stores no data, so it comes last.
func VotersFor(st *catalog.State, source string) []*argonv1.Server {
	voters := slices.DeleteFunc(st.Voters(), func(s *argonv1.Server) bool { return !st.Leases.Has(s.GetMeta().GetId()) })
	rank := func(s *argonv1.Server) int {
		switch {
		case s.GetWitness():
			return 2
		case s.GetMeta().GetId() != source:
			return 1
		}
		return 0
	}
	slices.SortStableFunc(voters, func(a, b *argonv1.Server) int { return cmp.Compare(rank(a), rank(b)) })
	return voters
}

// TryVoters calls try with each live voter until a call succeeds. It starts with a random voter,
// to spread the load.
func TryVoters(st *catalog.State, try func(*argonv1.Server) error) error {
	first := ""
	if voters := st.Voters(); len(voters) > 0 {
		first = voters[rand.N(len(voters))].GetMeta().GetId()
	}
	err := errors.New("no voter is alive")
	for _, voter := range VotersFor(st, first) {
		if err = try(voter); err == nil {
			return nil
		}
		err = fmt.Errorf("voter %s: %w", voter.GetMeta().GetName(), err)
	}
	return err
}
