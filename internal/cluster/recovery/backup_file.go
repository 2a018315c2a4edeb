package recovery

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// This file implements the catalog backup format. A backup consists of a magic line, a JSON header
// line, an etcd snapshot, and the SHA-256 of all preceding bytes.

const (
	CopyMagic = "argon catalog 1\n"
	// maxCopyHead and maxCopy limit the sizes of the header and of the whole file, in bytes.
	maxCopyHead = 16 << 10
	maxCopy     = 4 << 30
)

// CopyHead is the header of a catalog backup.
type CopyHead struct {
	ClusterID   string    `json:"cluster_id"`
	ClusterName string    `json:"cluster_name"`
	Incarnation uint32    `json:"incarnation"`
	Revision    int64     `json:"revision"`
	Taken       time.Time `json:"taken"`
}

// writeCopy atomically writes a backup of the catalog to a file that only its owner can read. If
// omitKeys is set, the backup excludes the cluster's keys.
func writeCopy(ctx context.Context, cli *clientv3.Client, path string, now time.Time, omitKeys bool) (CopyHead, error) {
	work, err := os.MkdirTemp(filepath.Dir(path), ".copying-")
	if err != nil {
		return CopyHead{}, fmt.Errorf("back up catalog: %w", err)
	}
	defer func() { _ = os.RemoveAll(work) }()
	raw := filepath.Join(work, "snapshot")
	if err := etcd.SaveSnapshot(ctx, cli, raw); err != nil {
		return CopyHead{}, err
	}
	if omitKeys {
		with := raw
		raw += "-without"
		if err := catalog.HideSecrets(with, raw); err != nil {
			return CopyHead{}, err
		}
	}
	st, err := catalog.ReadHead(raw)
	if err != nil {
		return CopyHead{}, err
	}
	head := CopyHead{
		ClusterID: st.Cluster.GetId(), ClusterName: st.Cluster.GetName(), Incarnation: st.Cluster.GetIncarnation(),
		Revision: st.Revision, Taken: now.UTC(),
	}
	if err := packCopy(head, raw, path); err != nil {
		return CopyHead{}, fmt.Errorf("back up catalog to %s: %w", path, err)
	}
	return head, nil
}

func packCopy(head CopyHead, raw, path string) (err error) {
	in, err := os.Open(raw)
	if err != nil {
		return err
	}
	defer in.Close()
	line, err := json.Marshal(head)
	if err != nil {
		return err
	}
	out, err := renameio.NewPendingFile(path, renameio.WithPermissions(0o600))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Cleanup()) }()
	sum := sha256.New()
	if _, err := io.Copy(io.MultiWriter(out, sum), io.MultiReader(strings.NewReader(CopyMagic+string(line)+"\n"), in)); err != nil {
		return err
	}
	if _, err := out.Write(sum.Sum(nil)); err != nil {
		return err
	}
	if err := out.CloseAtomicallyReplace(); err != nil {
		return err
	}
	return identity.Dir(filepath.Dir(path)).Sync()
}

// readCopyHead reads a backup's header without verifying the checksum.
func readCopyHead(path string) (CopyHead, error) {
	f, err := os.Open(path)
	if err != nil {
		return CopyHead{}, err
	}
	defer f.Close()
	head, _, err := parseCopyHead(bufio.NewReader(io.LimitReader(f, maxCopyHead)))
	return head, err
}

var errNotBackup = errors.New("not a catalog backup, or truncated")

// parseCopyHead parses the magic and header lines, and returns their total length.
func parseCopyHead(r *bufio.Reader) (head CopyHead, length int64, err error) {
	magic := make([]byte, len(CopyMagic))
	if _, err := io.ReadFull(r, magic); err != nil || string(magic) != CopyMagic {
		return head, 0, errNotBackup
	}
	line, err := r.ReadBytes('\n')
	if err != nil || json.Unmarshal(line, &head) != nil {
		return head, 0, errNotBackup
	}
	return head, int64(len(magic) + len(line)), nil
}

// unpackCopy verifies a backup and extracts its snapshot to a new file.
func unpackCopy(path, raw string) (CopyHead, error) {
	fail := func(err error) (CopyHead, error) {
		return CopyHead{}, fmt.Errorf("catalog backup %s: %w", path, err)
	}
	f, err := os.Open(path)
	if err != nil {
		return CopyHead{}, fmt.Errorf("open catalog backup: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return fail(err)
	}
	if !info.Mode().IsRegular() || info.Size() > maxCopy {
		return fail(errNotBackup)
	}
	head, length, err := parseCopyHead(bufio.NewReader(io.NewSectionReader(f, 0, maxCopyHead)))
	body := info.Size() - length - sha256.Size
	if err != nil || body <= 0 {
		return fail(errNotBackup)
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(f, 0, length)); err != nil {
		return fail(err)
	}
	out, err := os.OpenFile(raw, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fail(err)
	}
	_, err = io.Copy(io.MultiWriter(out, sum), io.NewSectionReader(f, length, body))
	if err := errors.Join(err, out.Close()); err != nil {
		return fail(err)
	}
	var wanted [sha256.Size]byte
	if _, err := f.ReadAt(wanted[:], length+body); err != nil {
		return fail(err)
	}
	if !bytes.Equal(wanted[:], sum.Sum(nil)) {
		return fail(errors.New("checksum mismatch: the file is damaged or truncated"))
	}
	return head, nil
}

// ReadCopy reads the records in a catalog backup, such as one produced by Backup.
func ReadCopy(path string) (*catalog.State, CopyHead, error) {
	work, err := os.MkdirTemp("", "argon-copy-")
	if err != nil {
		return nil, CopyHead{}, fmt.Errorf("read catalog backup: %w", err)
	}
	defer func() { _ = os.RemoveAll(work) }()
	raw := filepath.Join(work, "snapshot")
	head, err := unpackCopy(path, raw)
	if err != nil {
		return nil, head, err
	}
	st, _, err := catalog.ReadFile(raw)
	return st, head, err
}

// Backup takes a backup of the catalog and passes its bytes to the "send" function. If omitKeys is
// set, the backup excludes the cluster's keys.
func (b *Backups) Backup(ctx context.Context, omitKeys bool, send func([]byte) error) error {
	p, err := b.Session()
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp(string(b.Dir), ".backup-")
	if err != nil {
		return fmt.Errorf("back up catalog: %w", err)
	}
	defer func() { _ = os.RemoveAll(work) }()
	path := filepath.Join(work, "copy")
	if _, err := writeCopy(ctx, p.Client, path, b.Now(), omitKeys); err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read catalog backup: %w", err)
	}
	defer f.Close()
	const part = 256 << 10
	buf := make([]byte, part)
	for {
		n, err := io.ReadFull(f, buf)
		if n > 0 {
			if err := send(buf[:n]); err != nil {
				return err
			}
		}
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return nil
		case err != nil:
			return fmt.Errorf("read catalog backup: %w", err)
		}
	}
}
