package cgroup

import "testing"

func TestPidsLimit(t *testing.T) {
	tree := open(t, "")
	g, err := tree.Create("a")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = g.Destroy() })
	if err := g.Set(Limits{Pids: 4}); err != nil {
		t.Fatal(err)
	}
	_, line := start(t, g, "for i in 1 2 3 4 5; do sleep 3600 >/dev/null & done && echo unlimited")
	if limited := line != "unlimited"; limited != tree.pids {
		t.Errorf("limited is %t with %s", limited, tree.Describe())
	}
}
