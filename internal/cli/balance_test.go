package cli

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// What is not known does not read as if it were fine, nor as if there were no room.
func TestStatusSaysWhatItDoesNotKnow(t *testing.T) {
	for want, r := range map[string]*argonv1.Reserve{
		"no loss of a server: the others have no room for what it runs": {},
		"not known: try a loss with `argon sim --lose`":                 {MoreUnknown: true},
		"the loss of 2 servers, as far as room goes":                    {Servers: 2},
		"the loss of 1 server, as far as room goes; not known of more":  {Servers: 1, MoreUnknown: true},
		"the loss of 1 server, as far as room goes; not of zone x; not known of 17 zones": {Servers: 1, ZonesWithout: []string{"x"}, ZonesUnknown: 17},
	} {
		if got := statusReserve(&argonv1.StatusResponse{Reserve: r}).text; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
