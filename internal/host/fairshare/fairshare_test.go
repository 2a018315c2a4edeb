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
	if len(f.all) != 10 || len(f.held) != 10 {
		t.Errorf("%d slots of %d clients remain, want 10", len(f.all), len(f.held))
	}
}

func TestFloodsTakeOnlyTheirOwnSlots(t *testing.T) {
	const limit, target = 4096, -1 // Projects are negative, and honest clients are positive.
	for name, test := range map[string]struct {
		addresses, projects int
		// first is the first of the flooded projects.
		first int
	}{
		"one address, one project":      {1, 1, target},
		"one address, many projects":    {1, 100, target},
		"many addresses, other project": {1 << 20, 1, target - 1},
		"some addresses, some projects": {13, 16, target},
	} {
		f := New[int](limit)
		for client := range 50 {
			f.Admit(client, func() { t.Errorf("%s: a modest client lost its slot", name) }, target)
		}
		for i := range 5 * limit {
			project := test.first // Every other slot keeps this project the heaviest.
			if i%2 == 1 || i < limit {
				project -= i / 2 % test.projects
			}
			f.Admit(100+i%test.addresses, func() {}, project)
		}
		if f.Len() != limit {
			t.Errorf("%s: %d slots are in use, want %d", name, f.Len(), limit)
		}
	}
}
