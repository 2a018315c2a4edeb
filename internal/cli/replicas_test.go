package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog"
)

func TestChangeReplicaCounts(t *testing.T) {
	s := startAPIServer(t)
	counts := func() string {
		st := s.state()
		var all []string
		for _, name := range []string{"data", "vm", "box", "state"} {
			all = append(all, fmt.Sprint(catalog.Named(&st.Volumes, name).GetDesiredReplicas()))
		}
		return strings.Join(all, " ")
	}
	const file = `{kind: volume, name: data, sizeBytes: 1MiB, replicas: %d}
---
{kind: machine, name: vm, image: debian, stopped: true, replicas: %d}
---
{kind: machine, name: box, image: app-disk, spec: {container: {imageId: app-disk}}, stopped: true, replicas: %d, volumes: [{name: state, path: /state, replicas: %d}]}`
	for _, want := range [][]any{{2, 2, 2, 2}, {3, 1, 3, 2}, {1, 3, 3, 1}} {
		text := fmt.Sprintf(file, want...)
		s.argon(text, "apply", "-f", "-", "--no-wait")
		if got := counts(); got != strings.Trim(fmt.Sprint(want), "[]") {
			t.Errorf("replica counts after apply: %s, want %v", got, want)
		}
		if plan := s.argon(text, "apply", "-f", "-", "--dry-run"); strings.Contains(plan, "replicas") {
			t.Errorf("a second apply would change: %s", plan)
		}
	}

	s.argon("", "volume", "set", "data", "--replicas", "2")
	s.argon("", "machine", "set", "box", "--replicas", "2")
	s.argon("", "image", "set", "debian", "--replicas", "3")
	if got, image := counts(), catalog.Named(&s.state().Images, "debian"); got != "2 3 2 1" || image.GetDesiredReplicas() != 3 {
		t.Errorf("replica counts after set: %s, and %d of the image", got, image.GetDesiredReplicas())
	}
}
