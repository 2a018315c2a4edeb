package image

import (
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// noon is the fixed current time in tests.
var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

const gib = 1 << 30
