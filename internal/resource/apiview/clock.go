package apiview

import (
	"cmp"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// maxClockSkew is above the error of the servers' measurements.
const maxClockSkew = 5 * time.Second

// clockWarnings names the live servers whose clocks differ from the median. The voter with which all servers compare
// their clocks may itself be wrong. So may the median, as with two servers, which is why the warning names both.
func clockWarnings(st *catalog.State, servers []*argonv1.Server) (w []Warning) {
	offset := func(s *argonv1.Server) time.Duration { return s.GetClockOffset().AsDuration() }
	live := slices.DeleteFunc(slices.Clone(servers), func(s *argonv1.Server) bool { return !placement.Alive(st, s.GetMeta().GetId()) })
	slices.SortStableFunc(live, func(a, b *argonv1.Server) int { return cmp.Compare(offset(a), offset(b)) })
	for _, s := range live {
		median := live[len(live)/2]
		if skew := (offset(s) - offset(median)).Abs(); skew > maxClockSkew {
			w = append(w, About("clock-skew", s, record.Hintf("the clocks of servers %s and %s differ by %v, which affects "+
				"certificates, logins and schedules: check their time synchronization", s.GetMeta().GetName(),
				median.GetMeta().GetName(), skew)))
		}
	}
	return w
}
