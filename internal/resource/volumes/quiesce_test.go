package volumes

import (
	"errors"
	"testing"
	"testing/synctest"
)

func TestWaitForAnotherFreezeIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fr := NewFreezer()
		for i, want := range []error{nil, errFreezeBusy} {
			if _, err := fr.lock(t.Context(), "m"); !errors.Is(err, want) {
				t.Errorf("freeze %d: got %v, want %v", i+1, err, want)
			}
		}
	})
}
