package cluster

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// statusSurvives shows how many server failures the cluster tolerates, and what limits that number.
func statusSurvives(status *argonv1.StatusResponse) output.Cell {
	s := status.GetSurvivability()
	if s == nil {
		return output.Plain("")
	}
	line := output.Plain("the loss of " + english.Plural(int(s.GetServers()), "server", ""))
	if s.GetServers() == 0 {
		line = output.Cell{Text: "no server failure", Color: output.Yellow}
	}
	switch {
	case s.GetLimit() != argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_UNKNOWN:
		line.Text += fmt.Sprintf(" (limited by %s: %s)", record.FormatEnum(s.GetLimit()), s.GetDetail())
	case s.GetServers() == 0:
		line.Text = "unknown: simulate a failure with `argon sim --lose`"
	default:
		line.Text += "; unknown for more"
	}
	if zones := s.GetCriticalZones(); len(zones) > 0 {
		line = output.Cell{Text: line.Text + "; not the loss of zone " + strings.Join(zones, ", "), Color: output.Yellow}
	}
	if n := s.GetUnknownZones(); n > 0 {
		line = output.Cell{Text: line.Text + "; unknown for " + english.Plural(int(n), "zone", ""), Color: output.Yellow}
	}
	return line
}
