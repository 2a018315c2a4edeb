package record

import (
	"github.com/oklog/ulid/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// PredatesRecovery reports whether an ID was generated before the cluster's last recovery. The catalog may
// have lost the record with that ID, so the record's absence does not show that the object was removed.
func PredatesRecovery(c *argonv1.Cluster, id string) bool {
	parsed, err := ulid.Parse(id)
	return err == nil && ulid.Time(parsed.Time()).Before(c.GetRecovered().AsTime())
}
