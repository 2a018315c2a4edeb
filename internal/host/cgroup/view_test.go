package cgroup

import (
	"maps"
	"testing"
)

func TestView(t *testing.T) {
	paths := parseSelf("0::/a\n1:cpu,cpuacct:/b\n2:memory:/c\n3:freezer:/d\n")
	mounts := []mount{
		{v2: true, root: "/", point: "/v2"},
		{controllers: []string{"cpu", "cpuacct"}, root: "/", point: "/cpu"},
		{controllers: []string{"memory"}, root: "/", point: "/memory"},
		{controllers: []string{"freezer"}, root: "/", point: "/freezer"},
	}
	if got, want := view(mounts[:1], paths), (map[string]string{".": "/v2/a"}); !maps.Equal(got, want) {
		t.Errorf("cgroup v2: got %v, want %v", got, want)
	}
	if got, want := view(mounts, paths), (map[string]string{"cpu": "/cpu/b", "cpuacct": "/cpu/b", "memory": "/memory/c"}); !maps.Equal(got, want) {
		t.Errorf("hybrid: got %v, want %v", got, want)
	}
}
