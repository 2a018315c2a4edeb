package cgroup

import "testing"

func TestParseMemory(t *testing.T) {
	for stat, want := range map[string]uint64{
		"anon 100\nfile 5000\nshmem 20\nanon_thp 50\n":                120,
		"cache 5000\nrss 1\nshmem 2\ntotal_rss 100\ntotal_shmem 20\n": 120,
		"anon\nshmem -1": 0,
	} {
		if got := parseMemory(stat); got != want {
			t.Errorf("%q: %d, want %d", stat, got, want)
		}
	}
}
