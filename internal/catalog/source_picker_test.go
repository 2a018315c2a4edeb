package catalog

import (
	"fmt"
	"slices"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// thousandServers returns a state with 1,000 servers, of which 0, 1 and 2 are voters.
func thousandServers(relays ...string) *State {
	st := NewState()
	st.Cluster = &argonv1.Cluster{RelayIds: relays}
	for i := range 1000 {
		s := &argonv1.Server{Meta: &argonv1.Meta{Id: fmt.Sprint(i)}, Roles: record.AllRoles()}
		if i < 3 {
			s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER
		}
		st.Servers.Put(fmt.Sprint(i), s)
	}
	return st
}

func TestSourcePickerSpreadsFollowers(t *testing.T) {
	for name, c := range map[string]struct{ relays, failed, want []string }{
		"no relays":         {want: []string{"0", "1", "2"}},
		"too few relays":    {relays: []string{"7"}, want: []string{"0", "1", "2", "7"}},
		"relays":            {relays: []string{"7", "8", "9"}, want: []string{"7", "8", "9"}},
		"one relay failed":  {relays: []string{"7", "8", "9"}, failed: []string{"8"}, want: []string{"7", "9"}},
		"all relays failed": {relays: []string{"7", "8"}, failed: []string{"7", "8"}, want: []string{"0", "1", "2"}},
	} {
		st, now, followers := thousandServers(c.relays...), time.Now(), map[string]int{}
		for i := 100; i < 1000; i++ {
			picker := SourcePicker{ServerID: fmt.Sprint(i)}
			for _, id := range c.failed {
				picker.Failed(id, now)
			}
			followers[picker.Choose(st, now).GetMeta().GetId()]++
		}
		if len(followers) != len(c.want) || slices.ContainsFunc(c.want, func(id string) bool { return followers[id] < 750/len(c.want) }) {
			t.Errorf("%s: distribution of 900 followers: %v", name, followers)
		}
	}
}

func TestFollowerSwitchesToNewRelay(t *testing.T) {
	picker, now, relayed := SourcePicker{ServerID: "500"}, time.Now(), thousandServers("7", "8")
	voter := picker.Choose(thousandServers(), now).GetMeta().GetId()
	if picker.ShouldSwitch(relayed, voter, now) || !picker.ShouldSwitch(relayed, voter, now.Add(sourceRecheckInterval)) {
		t.Error("follower left its voter immediately or never; want a jittered delay")
	}
	if relay := picker.Choose(relayed, now).GetMeta().GetId(); picker.ShouldSwitch(relayed, relay, now.Add(time.Hour)) {
		t.Error("follower left its relay")
	}
}
