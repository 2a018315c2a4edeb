package cli

import (
	"context"
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/command"
)

func (f *fakeAPI) TraceNetwork(_ context.Context, r *argonv1.TraceNetworkRequest) (*argonv1.TraceNetworkResponse, error) {
	way := &argonv1.TraceNetworkResponse{Hops: []string{r.GetFrom(), "bridge"}}
	if r.GetTo() == "db" {
		way.DropReason = "it is " + fmt.Sprint(r.GetPort())
	}
	return respond(way)
}

// A trace prints one hop per line, and a dropped packet results in a non-zero exit code.
func TestNetworkTrace(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	for line, want := range map[string]struct {
		code int
		out  string
	}{
		"web mail":             {command.ExitOK, "web\n-> bridge\n"},
		"web db:53 --udp":      {command.ExitFailed, "web\n-> bridge\nstopped: it is 53\n"},
		"web db:53 -o json":    {command.ExitFailed, ""},
		"web mail --udp":       {command.ExitUsage, ""},
		"web mail:0":           {command.ExitUsage, ""},
		"web mail:http":        {command.ExitUsage, ""},
		"web :80":              {command.ExitUsage, ""},
		"web fd00::7":          {command.ExitOK, "web\n-> bridge\n"},
		"web [fd00::7]:80":     {command.ExitOK, "web\n-> bridge\n"},
		"web fd00:::7 -o yaml": {command.ExitUsage, ""},
	} {
		r := runArgon(dir, "", append([]string{"network", "trace"}, strings.Fields(line)...)...)
		if r.code != want.code || want.out != "" && r.out != want.out {
			t.Errorf("%s: exit code %d, want %d\n%s%s", line, r.code, want.code, r.out, r.err)
		}
	}
}
