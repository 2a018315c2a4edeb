package fileserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/internal/share"
)

// After a restart, Ganesha refuses new opens and locks until every client in its recovery records
// has reclaimed its state, or until the grace period ends (RFC 8881, section 8.4.2). This file
// removes the records of clients that cannot return, so that the other clients need not wait.
//
// A client without a record cannot reclaim. It loses its locks, and its I/O under them fails.

// placementFile holds the last Export. It exists only while the file server runs, or after the file
// server was killed.
const placementFile = "placement.json"

// recovery manages the directory on the volume that holds the saved records and the placement.
type recovery struct {
	dir string
	log *slog.Logger
}

// savePlacement records where the file server and its clients run.
func (r recovery) savePlacement(e share.Export) error {
	data, err := json.Marshal(e)
	if err == nil {
		err = renameio.WriteFile(filepath.Join(r.dir, placementFile), data, 0o600, renameio.WithTempDir(r.dir))
	}
	if err != nil { // an outdated placement could cost a client its locks
		return errors.Join(err, r.forgetPlacement())
	}
	return nil
}

// forgetPlacement tells the next file server that this one was not lost with its server.
func (r recovery) forgetPlacement() error {
	return os.RemoveAll(filepath.Join(r.dir, placementFile))
}

// open opens the saved recovery records. It converts the layout of earlier versions, which kept
// Ganesha's directories and a reserve of free space on the volume.
func (r recovery) open() (*recordFile, error) {
	if err := claimDir(r.dir); err != nil {
		return nil, fmt.Errorf("create the recovery directory: %w", err)
	}
	if err := removeSpecialFiles(r.dir); err != nil {
		return nil, fmt.Errorf("clean the recovery directory: %w", err)
	}
	_ = os.Truncate(filepath.Join(r.dir, "reserve"), 0) // The file rarely exists.
	saved, err := openRecordFile(filepath.Join(r.dir, "records"))
	if err != nil || saved.sequence > 0 {
		return saved, err
	}
	if saved.names, err = readRecords(r.dir); err != nil {
		saved.close()
		return nil, err
	}
	return saved, nil
}

// restore creates Ganesha's RecoveryRoot from the saved records, without those of the clients that
// cannot reclaim, given the current export. It must be called before Ganesha starts.
func (r recovery) restore(saved *recordFile, root string, now share.Export) error {
	var before share.Export
	if data, err := os.ReadFile(filepath.Join(r.dir, placementFile)); err == nil && json.Unmarshal(data, &before) != nil {
		before = share.Export{}
	}
	var kept []string
	for _, name := range saved.names {
		if client, valid := parseRecord(name); valid && canReclaim(client, before, now) {
			kept = append(kept, name)
		} else {
			r.log.Info("not waiting for a client that cannot reclaim its locks", "record", name)
		}
	}
	return errors.Join(saved.save(kept), writeRecords(root, kept))
}

// maxRecordDepth exceeds the number of directories that a client ID of the maximum length needs.
const maxRecordDepth = 20

// recordName returns the whole name of the record that starts with the directory top. Ganesha
// splits a long name over nested directories. The result is empty if the directories do not form a
// single chain.
func recordName(dir fs.FS, top string) string {
	name, path := top, top
	for range maxRecordDepth {
		entries, err := fs.ReadDir(dir, path)
		if err != nil {
			return ""
		}
		var nested []string
		for _, e := range entries {
			if e.IsDir() {
				nested = append(nested, e.Name())
			}
		}
		switch len(nested) {
		case 0:
			return name
		case 1:
			name, path = name+nested[0], path+"/"+nested[0]
		default:
			return ""
		}
	}
	return ""
}

// maxRecordBytes exceeds the length of a record with the longest client ID in hexadecimal.
const maxRecordBytes = 3000

// recordPattern matches a record's name: ADDRESS-(LENGTH:CLIENT ID).
var recordPattern = regexp.MustCompile(`^([0-9a-f.:]+)-\(([0-9]+):([^/]*)\)$`)

// parseRecord returns the client's address from the name of a recovery record. Clients choose part
// of the name, so a malformed record is reported as invalid and never reaches Ganesha's parser.
func parseRecord(name string) (client netip.Addr, valid bool) {
	parts := recordPattern.FindStringSubmatch(name)
	if parts == nil || len(name) > maxRecordBytes || parts[2] != strconv.Itoa(len(parts[3])) {
		return netip.Addr{}, false
	}
	client, err := netip.ParseAddr(parts[1])
	return client.Unmap(), err == nil
}

// canReclaim reports whether a client may still hold NFS state. The "before" argument is the last
// export of a file server that was killed, and is zero after an orderly stop.
func canReclaim(address netip.Addr, before, now share.Export) bool {
	client, granted := now.Match(address)
	switch {
	case !granted:
		return false
	case !client.Workload:
		return true
	case client.ServerID == "": // the workload is not running
		return false
	}
	lost := before.ServerID
	if lost == "" || lost == now.ServerID {
		return true
	}
	// The share has failed over. A workload that ran on the lost server and is now assigned to
	// another one was fenced there, and has lost its memory, unless it left by live migration.
	earlier, _ := before.Match(address)
	migrated := client.MigrationID != "" && client.MigrationID != earlier.MigrationID
	return earlier.ServerID != lost || client.ServerID == lost || migrated
}
