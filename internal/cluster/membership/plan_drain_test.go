package membership

import (
	"slices"
	"strings"
	"testing"
)

// TestDrainedVoterIsReplaced checks that a drained voter is replaced only if quorum depends on it
// and another server can become a voter.
func TestDrainedVoterIsReplaced(t *testing.T) {
	for name, c := range map[string]struct{ servers, voters, drained, away, want string }{
		"the only voter of two":        {servers: "ab", voters: "a", drained: "a", want: "b"},
		"the newer of two":             {servers: "ab", voters: "b", drained: "b", want: "a"},
		"both are drained":             {servers: "ab", voters: "a", drained: "ab", want: "a"},
		"the other is down":            {servers: "ab", voters: "a", drained: "a", away: "b", want: "a"},
		"one of three":                 {servers: "abcd", voters: "abc", drained: "a", want: "abc"},
		"two of three":                 {servers: "abcd", voters: "abc", drained: "ab", want: "acd"},
		"two of three, no replacement": {servers: "abc", voters: "abc", drained: "ab", want: "abc"},
		"growth includes drained ones": {servers: "abc", voters: "a", drained: "b", want: "abc"},
	} {
		w := &voterSimulation{e: newPlanInput(nil)}
		for _, id := range strings.Split(c.servers, "") {
			s := candidate{id: id, drained: strings.Contains(c.drained, id)}
			if strings.Contains(c.away, id) {
				s.downFor = 1
			}
			if w.e.servers = append(w.e.servers, s); strings.Contains(c.voters, id) {
				w.e.members = append(w.e.members, voter(w.id(), id))
			}
		}
		for steps := 0; w.step(); steps++ {
			if steps == 10 {
				t.Fatalf("%s: the voters keep changing", name)
			}
		}
		var got []string
		for _, m := range w.e.members {
			got = append(got, m.server)
		}
		if slices.Sort(got); strings.Join(got, "") != c.want {
			t.Errorf("%s: members %v, want %s", name, got, c.want)
		}
	}
}
