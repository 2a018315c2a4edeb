package balance

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestPrintBalance(t *testing.T) {
	var out strings.Builder
	err := printBalance(&session.Session{Out: &out, Now: time.Now}, &argonv1.ShowBalanceResponse{
		Score: 30, ScoreAfter: 12.5, BlockedReason: "server s3 is lost", RemainingTime: durationpb.New(time.Minute),
		Servers: []*argonv1.BalanceServer{{ServerName: "s1", Cpus: 0.5, Memory: 0.25, Disk: 0.1}},
		Moves: []*argonv1.BalanceMove{
			{ImageName: "tiny", FromServerName: "s1", ToServerName: "s2", InProgress: true},
			{VolumeName: "data", FromServerName: "s1", ToServerName: "s2", Improves: "disk", FromBefore: 0.4, FromAfter: 0.3, ToAfter: 0.1, Bytes: 1 << 30},
			{MachineName: "db", FromServerName: "s1", ToServerName: "s2", Gain: 7, SkipReason: "it is pinned"},
		},
	})
	for _, want := range []string{
		`s1 +50 % +25 % .* 10 %`, `score 30.0, 12.5 after`, `image tiny .* in progress`, `volume data +s1 +s2 +disk used +40 → 30 % +0 → 10 % +1.0 GiB +automatic\n`,
		`machine db .* it is pinned`, `about 1m.* left`, `rebalancing is blocked: server s3 is lost`,
	} {
		if err != nil || !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("%v, no %q in\n%s", err, want, &out)
		}
	}
}
