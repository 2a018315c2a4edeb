package cli

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// What is not known does not read as if it were fine, nor as if there were no room.
func TestStatusSaysWhatItDoesNotKnow(t *testing.T) {
	const capacity, quorum, unknown = argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_CAPACITY, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_QUORUM, argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_UNKNOWN
	for want, s := range map[string]*argonv1.Survivability{
		"no loss of a server (limited by capacity: why)":                                      {Limit: capacity, Detail: "why"},
		"not known: try a loss with `argon sim --lose`":                                       {Limit: unknown},
		"the loss of 2 servers (limited by quorum: why)":                                      {Servers: 2, Limit: quorum, Detail: "why"},
		"the loss of 1 server; not known of more":                                             {Servers: 1, Limit: unknown},
		"the loss of 1 server (limited by quorum: why); not of zone x; not known of 17 zones": {Servers: 1, Limit: quorum, Detail: "why", CriticalZones: []string{"x"}, UnknownZones: 17},
	} {
		if got := statusSurvives(&argonv1.StatusResponse{Survivability: s}).text; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestBalanceIsTold(t *testing.T) {
	var out strings.Builder
	err := (&session{out: &out, now: time.Now}).tellBalance(&argonv1.ShowBalanceResponse{
		Score: 30, ScoreAfter: 12.5, BlockedReason: "server s3 is lost", RemainingTime: durationpb.New(time.Minute),
		Servers: []*argonv1.BalanceServer{{ServerName: "s1", Cpus: 0.5, Memory: 0.25, Disk: 0.1}},
		Moves: []*argonv1.BalanceMove{
			{ImageName: "tiny", FromServerName: "s1", ToServerName: "s2", InProgress: true},
			{VolumeName: "data", FromServerName: "s1", ToServerName: "s2", Gain: 20, Bytes: 1 << 30},
			{MachineName: "db", FromServerName: "s1", ToServerName: "s2", Gain: 7, SkipReason: "it is pinned"},
		},
	})
	for _, want := range []string{
		`s1 +50 % +25 % +10 %`, `score 30.0, 12.5 after`, `image tiny .* is on its way`, `volume data +s1 +s2 +20 % +1.0 GiB +by itself`,
		`machine db .* it is pinned`, `about 1m.* left`, `nothing moves now: server s3 is lost`,
	} {
		if err != nil || !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("%v, no %q in\n%s", err, want, &out)
		}
	}
}
