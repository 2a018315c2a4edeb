package apiview

import (
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// maxClockSkew is above the error of the servers' measurements.
const maxClockSkew = 5 * time.Second

// clockWarnings names the live servers whose clocks differ from the median. The voter with which all servers compare
// their clocks may itself be wrong.
func clockWarnings(st *catalog.State, servers []*argonv1.Server) (w []Warning) {
	var live []*argonv1.Server
	var offsets []time.Duration
	for _, s := range servers {
		if placement.Alive(st, s.GetMeta().GetId()) {
			live, offsets = append(live, s), append(offsets, s.GetClockOffset().AsDuration())
		}
	}
	slices.Sort(offsets)
	for _, s := range live {
		if skew := (s.GetClockOffset().AsDuration() - offsets[len(offsets)/2]).Abs(); skew > maxClockSkew {
			w = append(w, About("clock-skew", s, record.Hintf("the clock of server %s differs from the other servers' by %v, "+
				"which affects certificates, logins and schedules: check its time synchronization", s.GetMeta().GetName(), skew)))
		}
	}
	return w
}
