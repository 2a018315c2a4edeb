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
	for want, r := range map[string]*argonv1.Reserve{
		"no loss of a server: the others have no room for what it runs":                   {},
		"not known: try a loss with `argon sim --lose`":                                   {MoreUnknown: true},
		"the loss of 2 servers, as far as room goes":                                      {Servers: 2},
		"the loss of 1 server, as far as room goes; not known of more":                    {Servers: 1, MoreUnknown: true},
		"the loss of 1 server, as far as room goes; not of zone x; not known of 17 zones": {Servers: 1, ZonesWithout: []string{"x"}, ZonesUnknown: 17},
	} {
		if got := statusReserve(&argonv1.StatusResponse{Reserve: r}).text; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestBalanceIsTold(t *testing.T) {
	var out strings.Builder
	err := (&app{out: &out, now: time.Now}).tellBalance(&argonv1.ShowBalanceResponse{
		Score: 30, ScoreAfter: 12.5, Waits: "server s3 is lost", Left: durationpb.New(time.Minute),
		Servers: []*argonv1.BalanceServer{{ServerName: "s1", Cpus: 0.5, Memory: 0.25, Disk: 0.1}},
		Moves: []*argonv1.BalanceMove{
			{ImageName: "tiny", FromServerName: "s1", ToServerName: "s2", UnderWay: true},
			{VolumeName: "data", FromServerName: "s1", ToServerName: "s2", Gain: 20, Bytes: 1 << 30},
			{MachineName: "db", FromServerName: "s1", ToServerName: "s2", Gain: 7, Stays: "it is pinned"},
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
