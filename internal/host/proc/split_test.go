package proc

import (
	"context"
	"slices"
	"testing"
)

// fakeRunner is a Runner that only records process IDs.
type fakeRunner struct {
	Runner
	ids []string
}

func (a *fakeRunner) Start(_ context.Context, p Process) (int, error) {
	a.ids = append(a.ids, p.ID)
	return len(a.ids), nil
}

func (a *fakeRunner) List(context.Context) ([]Running, error) {
	var list []Running
	for i, id := range a.ids {
		list = append(list, Running{ID: id, PID: i + 1})
	}
	return list, nil
}

func (a *fakeRunner) Kill(_ context.Context, id string) error {
	a.ids = slices.DeleteFunc(a.ids, func(one string) bool { return one == id })
	return nil
}

func (a *fakeRunner) Exit(id string) *Exit { return &Exit{ID: id, Code: 3} }

// Each half of a split runner starts, lists and kills only its own processes.
func TestSplit(t *testing.T) {
	shared := &fakeRunner{}
	apps, machines := Split(shared, "app-")
	for _, r := range []Runner{apps, machines} {
		if _, err := r.Start(t.Context(), Process{ID: "a"}); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(shared.ids, []string{"app-a", "a"}) {
		t.Errorf("IDs = %q", shared.ids)
	}
	for i, r := range []Runner{apps, machines} {
		if got, err := r.List(t.Context()); err != nil || !slices.Equal(got, []Running{{ID: "a", PID: i + 1}}) {
			t.Errorf("List() = %v, %v", got, err)
		}
		if got := r.Exit("a"); got.ID != "a" || got.Code != 3 {
			t.Errorf("Exit() = %+v", got)
		}
	}
	if err := apps.Kill(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(shared.ids, []string{"a"}) {
		t.Errorf("IDs after Kill = %q", shared.ids)
	}
}
