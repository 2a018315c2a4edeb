package cli

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// statusSurvives shows how many server failures the cluster tolerates, and what limits that number.
func statusSurvives(status *argonv1.StatusResponse) cell {
	s := status.GetSurvivability()
	if s == nil {
		return plain("")
	}
	line := plain("the loss of " + english.Plural(int(s.GetServers()), "server", ""))
	if s.GetServers() == 0 {
		line = cell{"no loss of a server", yellow}
	}
	switch {
	case s.GetLimit() != argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_UNKNOWN:
		line.text += fmt.Sprintf(" (limited by %s: %s)", record.Word(s.GetLimit()), s.GetDetail())
	case s.GetServers() == 0:
		line.text = "not known: try a loss with `argon sim --lose`"
	default:
		line.text += "; not known of more"
	}
	if zones := s.GetCriticalZones(); len(zones) > 0 {
		line = cell{line.text + "; not of zone " + strings.Join(zones, ", "), yellow}
	}
	if n := s.GetUnknownZones(); n > 0 {
		line = cell{line.text + "; not known of " + english.Plural(int(n), "zone", ""), yellow}
	}
	return line
}
