package fairshare

import "testing"

func TestFairShare(t *testing.T) {
	const limit = 1000
	f, evicted := New[int](limit), 0
	for i := range 10 {
		f.Admit(i, func() { t.Error("a modest client lost its slot") })
	}
	var releases []func()
	for range 20 * limit {
		releases = append(releases, f.Admit(-1, func() { evicted++ }))
	}
	if want := 19*limit + 10; evicted != want {
		t.Errorf("%d slots were taken away, want %d", evicted, want)
	}
	for _, release := range releases {
		release()
		release()
	}
	if len(f.slots) != 10 || len(f.held) != 10 {
		t.Errorf("%d slots of %d clients remain, want 10", len(f.slots), len(f.held))
	}
}

// A group cannot escape by spreading its slots over many clients.
func TestSlotsAreTakenFromTheHeaviestGroup(t *testing.T) {
	const limit, honest, hostile = 1000, -1, -2
	f := New[int](limit)
	for range 10 {
		f.Admit(0, func() { t.Error("a modest group lost a slot") }, honest)
	}
	for client := range 20 * limit {
		f.Admit(1+client, func() {}, hostile)
	}
	if f.Len() != limit {
		t.Errorf("%d slots are in use, want %d", f.Len(), limit)
	}
}
