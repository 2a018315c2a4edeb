package cgroup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Kills tells whether something in this process's group was killed because the group had no
// more memory, also when the group can't be seen any more. Close it.
type Kills struct{ f *os.File }

// OwnKills finds this process's. Where memory isn't limited, there are none.
func OwnKills() (*Kills, error) {
	own, err := find(Options{})
	if err != nil {
		return nil, err
	}
	for _, path := range []string{filepath.Join(own.v1[memory], "memory.oom_control"), filepath.Join(own.v2, "memory.events")} {
		f, err := os.Open(path)
		if err == nil {
			return &Kills{f}, nil
		}
		if !errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("finding out about kills: %w", err)
		}
	}
	return &Kills{}, nil
}

// Any reports whether there was one.
func (k *Kills) Any() bool {
	if k.f == nil {
		return false
	}
	data, err := io.ReadAll(io.NewSectionReader(k.f, 0, 4096))
	if err != nil {
		return false
	}
	for line := range strings.Lines(string(data)) {
		if count, ok := strings.CutPrefix(line, "oom_kill "); ok {
			n, err := strconv.Atoi(strings.TrimSpace(count))
			return err == nil && n > 0
		}
	}
	return false
}

// Close lets go of it.
func (k *Kills) Close() error {
	if k.f == nil {
		return nil
	}
	return k.f.Close()
}
