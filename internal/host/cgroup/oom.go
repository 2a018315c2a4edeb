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

// OOMKills detects OOM kills in this process's cgroup. It holds the counter file open, so it keeps
// working after the process loses access to the cgroup file system. The caller must close it.
type OOMKills struct{ f *os.File }

// OpenOOMKills opens the OOM kill counter of this process's cgroup. If there is no memory
// controller, the returned OOMKills never reports a kill.
func OpenOOMKills() (*OOMKills, error) {
	own, err := find(Options{})
	if err != nil {
		return nil, err
	}
	for _, path := range []string{filepath.Join(own.v1[memory], "memory.oom_control"), filepath.Join(own.v2, "memory.events")} {
		if !filepath.IsAbs(path) {
			continue // The hierarchy is not mounted.
		}
		f, err := os.Open(path)
		if err == nil {
			return &OOMKills{f}, nil
		}
		if !errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("open OOM kill counter: %w", err)
		}
	}
	return &OOMKills{}, nil
}

// Any reports whether an OOM kill has occurred.
func (k *OOMKills) Any() bool {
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

// Close closes the counter file.
func (k *OOMKills) Close() error {
	if k.f == nil {
		return nil
	}
	return k.f.Close()
}
