package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/luks"
)

// This file adds and unlocks the disks whose keys the cluster holds.

const (
	// keyInterval is the time between two attempts to unlock a disk or to destroy a key.
	keyInterval = 10 * time.Second
	// keyTimeout is how long a starting server waits for a voter to hand out keys.
	keyTimeout = time.Minute
)

// attachFunc attaches the plaintext device at a path.
type attachFunc func(path string) (*argonv1.AddDiskResponse, error)

// encryptAndAdd creates a LUKS volume on the device that found describes, and attaches it.
func encryptAndAdd(
	ctx context.Context, req *argonv1.AddDiskRequest, found *argonv1.AddDiskResponse, attach attachFunc,
) (*argonv1.AddDiskResponse, error) {
	if !found.GetFormats() {
		return nil, errors.New("only an empty device can be encrypted, and this is " + found.GetFound())
	}
	if err := luks.CheckSupported(); err != nil || req.GetDryRun() {
		return found, err
	}
	ctx, v := context.WithoutCancel(ctx), luks.Volume(req.GetKeyId()) // The next attempt would reject a partly prepared device.
	if err := v.Create(ctx, req.GetPath(), luks.DiskLabel, luks.Key(req.GetRecoveryKey())); err != nil {
		return nil, err
	}
	added, err := attach(v.Path())
	if err != nil {
		return nil, errors.Join(err, v.Destroy(ctx, req.GetPath()))
	}
	added.KeyId = string(v)
	return added, nil
}

// addEncrypted unlocks and attaches a disk that Argon has encrypted earlier. It never formats anything.
func (d *Disks) addEncrypted(
	ctx context.Context, req *argonv1.AddDiskRequest, v luks.Volume, attach attachFunc,
) (found *argonv1.AddDiskResponse, err error) {
	if req.GetRecoveryKey() == "" && req.GetDryRun() {
		return &argonv1.AddDiskResponse{KeyId: string(v)}, nil
	}
	wasOpen := v.IsOpen()
	if err := v.Open(ctx, req.GetPath(), luks.Key(req.GetRecoveryKey())); err != nil {
		return nil, fmt.Errorf("the disk is encrypted, and is left unchanged: give its current recovery key: %w", err)
	}
	defer func() {
		if !wasOpen && (err != nil || req.GetDryRun()) {
			err = errors.Join(err, v.Close(context.WithoutCancel(ctx)))
		}
	}()
	found, err = d.inspect(ctx, v.Path())
	switch {
	case found.GetFormats():
		err = errors.New("the disk can be unlocked, but has no valid file system; " +
			"if it has never held data, run `cryptsetup close " + v.Mapping() + "` and `wipefs --all` on it, and add it again")
	case err == nil && !req.GetDryRun() && !found.GetAttached():
		found, err = attach(v.Path())
	}
	if err != nil {
		return nil, err
	}
	found.KeyId = string(v)
	return found, nil
}

// AwaitKeys unlocks the encrypted disks. It returns once each has been opened or has failed for good, or after
// keyTimeout. The agent must not run earlier: it would report the disks as failed, and their replicas would be rebuilt.
// A disk that the server's record already shows as failed is not waited for, because guests may be waiting for the agent.
func (d *Disks) AwaitKeys(ctx context.Context, keys luks.KeyStore, own *argonv1.Server) {
	awaited := func(disk *argonv1.Disk) bool {
		return disk.GetKeyId() != "" && !record.DiskHealthy(disk) && record.DiskHealthy(record.Disk(own, disk.GetName()))
	}
	deadline := time.Now().Add(keyTimeout)
	for slices.ContainsFunc(d.Disks(), awaited) && d.unlock(ctx, keys) && time.Now().Before(deadline) {
		if backoff.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// RunKeys retries the disks that are locked, and destroys the keys of removed disks, until ctx is done.
func (d *Disks) RunKeys(ctx context.Context, keys luks.KeyStore) error {
	for backoff.Sleep(ctx, keyInterval) == nil {
		d.unlock(ctx, keys)
		if err := d.host.DestroyKeys(ctx, keys); err != nil {
			d.options.Log.Warn("failed to destroy the key of a removed disk; retrying", "err", err)
		}
	}
	return nil
}

func (d *Disks) unlock(ctx context.Context, keys luks.KeyStore) (retry bool) {
	d.adding.Lock()
	defer d.adding.Unlock()
	return d.host.Unlock(ctx, keys, d.openOrLose)
}
