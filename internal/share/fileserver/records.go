package fileserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Ganesha stores each recovery record as a directory, and recreates all of them at every start. On
// a full volume it would lose them. Its records are therefore on a tmpfs, and this file copies
// every change to a recordFile on the volume.

const (
	// liveRecordsDir is Ganesha's RecoveryRoot.
	liveRecordsDir = "/dev/shm/recovery"
	// currentRecords holds the records of active clients. During the grace period, oldRecords holds
	// those of the clients that may reclaim.
	currentRecords, oldRecords = "v4recov", "v4old"
	// rescanInterval bounds the delay for a long name, whose nested directories are not watched.
	rescanInterval = time.Second
)

// readRecords returns the sorted names of the valid records in a RecoveryRoot. It has no
// duplicates, for which Ganesha would wait until the grace period expires.
func readRecords(root string) (names []string, err error) {
	// Reading one directory twice finds a record that moves in either direction meanwhile.
	for _, sub := range []string{currentRecords, oldRecords, currentRecords} {
		dir := filepath.Join(root, sub)
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("read the recovery records: %w", err)
		}
		for _, entry := range entries {
			name := recordName(os.DirFS(dir), entry.Name())
			if _, valid := parseRecord(name); valid {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// writeRecords creates a RecoveryRoot with the named records, which must be valid.
func writeRecords(root string, names []string) error {
	dirs := []string{currentRecords, oldRecords}
	for _, name := range names {
		dir := currentRecords
		for part := range slices.Chunk([]byte(name), unix.NAME_MAX) {
			dir = filepath.Join(dir, string(part))
		}
		dirs = append(dirs, dir)
	}
	for _, dir := range dirs {
		if err := os.MkdirAll(filepath.Join(root, dir), 0o700); err != nil {
			return fmt.Errorf("restore the recovery records: %w", err)
		}
	}
	return nil
}

// persistRecords saves the records in a RecoveryRoot whenever they change, and a last time when ctx
// is done.
func persistRecords(ctx context.Context, root string, to *recordFile) error {
	changes, err := watchRecords(root)
	if err != nil {
		return fmt.Errorf("watch the recovery records: %w", err)
	}
	defer changes.Close()
	defer context.AfterFunc(ctx, func() { _ = changes.Close() })()
	for events := make([]byte, 16<<10); ; {
		last := ctx.Err() != nil
		names, err := readRecords(root)
		if err == nil {
			err = to.save(fairOrder(names))
		}
		if err != nil || last {
			return err
		}
		// An event, the deadline and cancellation all cause another scan.
		_ = changes.SetReadDeadline(time.Now().Add(rescanInterval))
		_, _ = changes.Read(events)
	}
}

// fairOrder sorts valid records so that every address's first record precedes any address's second,
// and so on. A full recordFile drops the last names, so a client that creates many records loses only
// its own.
func fairOrder(names []string) []string {
	counts, ranks := map[netip.Addr]int{}, map[string]int{}
	for _, name := range names {
		client, _ := parseRecord(name)
		counts[client]++
		ranks[name] = counts[client]
	}
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(ranks[a], ranks[b]) })
	return names
}

// watchRecords returns an inotify descriptor that reports added and removed records.
func watchRecords(root string) (*os.File, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, err
	}
	for _, sub := range []string{currentRecords, oldRecords} {
		if _, err := unix.InotifyAddWatch(fd, filepath.Join(root, sub), unix.IN_CREATE|unix.IN_DELETE); err != nil {
			return nil, errors.Join(err, unix.Close(fd))
		}
	}
	return os.NewFile(uintptr(fd), "inotify"), nil
}
