package image

import (
	"testing"
	"time"

	"go.uber.org/goleak"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// noon is when every decision is made.
var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

func checked(m *argonv1.Machine) { m.Run.Resume.Verified = true }

const gib = 1 << 30
