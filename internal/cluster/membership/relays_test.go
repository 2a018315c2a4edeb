package membership

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestPlanRelays(t *testing.T) {
	for name, c := range map[string]struct {
		servers   int
		away      time.Duration // away applies to server 077.
		are, want string
	}{
		"a small cluster has none":              {servers: 299, are: "077"},
		"in different racks":                    {servers: 300, want: "005 040"},
		"more servers, more relays":             {servers: 501, are: "077 200", want: "005 077 200"},
		"restarting relay is kept":              {servers: 300, away: time.Second, are: "077 200", want: "077 200"},
		"lost relay is replaced":                {servers: 300, away: time.Hour, are: "077 200", want: "005 200"},
		"relay that became a voter is replaced": {servers: 300, are: "001 200", want: "005 200"},
	} {
		var servers []candidate
		for i := range c.servers {
			servers = append(servers, candidate{id: fmt.Sprintf("%03d", i), zone: fmt.Sprint("rack-", i/40), ineligible: i < 5})
		}
		servers[77].downFor = c.away
		if got := strings.Join(planRelays(servers, strings.Fields(c.are), 0, time.Minute), " "); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
