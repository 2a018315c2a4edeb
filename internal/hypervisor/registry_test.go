package hypervisor

import (
	"context"
	"errors"
	"maps"
	"testing"
)

type stubDriver struct {
	Hypervisor
	kind   Kind
	guests []string
	err    error
}

func (d *stubDriver) Capabilities() Capabilities             { return Capabilities{Kinds: []Kind{d.kind}} }
func (d *stubDriver) List(context.Context) ([]string, error) { return d.guests, d.err }

func TestRegistry(t *testing.T) {
	first := &stubDriver{kind: KindVM, guests: []string{"a"}}
	second := &stubDriver{kind: KindVM, guests: []string{"b"}}
	r := NewRegistry(nil, first, second)
	if got := r.For(KindVM); got != first {
		t.Errorf("For(KindVM) = %v, want the first driver", got)
	}
	if got := r.For(KindContainer); got != nil {
		t.Errorf("For(KindContainer) = %v, want nil", got)
	}
	want := map[string]Hypervisor{"a": first, "b": second}
	if got, err := r.Guests(t.Context()); err != nil || !maps.Equal(got, want) {
		t.Errorf("Guests = %v, %v, want %v", got, err, want)
	}
	second.err = errors.New("list failed")
	if _, err := r.Guests(t.Context()); !errors.Is(err, second.err) {
		t.Errorf("Guests = %v, want the driver's error", err)
	}
}
