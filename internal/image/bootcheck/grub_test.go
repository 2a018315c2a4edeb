package bootcheck

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

func TestInspectionWaitsForSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewChecker()
		c.slots.TryAcquire(maxInspections)
		if hints := c.Check(t.Context(), "m", "", nil); !strings.Contains(fmt.Sprint(hints), "other boot checks") {
			t.Errorf("Check = %v, want a skipped check", hints)
		}
		if _, err := c.InspectForXen(t.Context(), nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("InspectForXen = %v, want a timeout", err)
		}
	})
}
