package servers

import (
	"context"
	"fmt"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/diskkeys"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file shows and replaces the keys of encrypted disks.

// encryptedDisk is a LUKS volume whose key the cluster holds for a server.
type encryptedDisk struct {
	env      *resource.Env
	serverID string
	volume   luks.Volume
}

func (s Service) findEncrypted(ctx context.Context, server, disk string) (encryptedDisk, *catalog.State, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return encryptedDisk{}, nil, err
	}
	found, ok := resource.ByName(&st.Servers, server)
	if !ok {
		return encryptedDisk{}, nil, resource.NotFound(catalog.KindServer, server)
	}
	d := encryptedDisk{s.Env, found.GetMeta().GetId(), luks.Volume(record.Disk(found, disk).GetKeyId())}
	for _, view := range driver.Deployed(st).DiskViews(found) {
		if view.GetDisk().GetName() == disk {
			d.volume = luks.Volume(view.GetDisk().GetKeyId())
		}
	}
	if d.volume == "" || d.ownedElsewhere(st) {
		return d, nil, resource.Errorf(resource.ReasonNotFound, "server %s has no disk %.64q whose key the cluster holds", server, disk).
			Suggest(resource.Remedy(resource.ActionList, "disk", ""))
	}
	return d, st, nil
}

func (d encryptedDisk) ownedElsewhere(st *catalog.State) bool {
	owner := diskkeys.Owner(st, d.volume)
	return owner != "" && owner != d.serverID
}

// GetDiskRecoveryKey returns the key of an encrypted disk.
func (s Service) GetDiskRecoveryKey(
	ctx context.Context, req *argonv1.GetDiskRecoveryKeyRequest,
) (*argonv1.GetDiskRecoveryKeyResponse, error) {
	d, st, err := s.findEncrypted(ctx, req.GetName(), req.GetDisk())
	if err != nil {
		return nil, err
	}
	key, err := diskkeys.Get(ctx, s.Env, st, d.serverID, d.volume)
	return &argonv1.GetDiskRecoveryKeyResponse{RecoveryKey: string(key)}, err
}

// RotateDiskKey replaces the key of an encrypted disk. The cluster holds both keys while the disk's header changes.
func (s Service) RotateDiskKey(ctx context.Context, req *argonv1.RotateDiskKeyRequest) (*argonv1.RotateDiskKeyResponse, error) {
	d, _, err := s.findEncrypted(ctx, req.GetName(), req.GetDisk())
	if err != nil {
		return nil, err
	}
	if err := d.checkKey(ctx, luks.Key(req.GetRecoveryKey())); err != nil { // A wrong key must not replace the cluster's.
		return nil, resource.PrefixError("check the recovery key of disk "+req.GetDisk(), err)
	}
	key, err := d.beginRotation(ctx, luks.Key(req.GetRecoveryKey()))
	if err != nil {
		return nil, err
	}
	if err := d.rekey(ctx, key); err != nil {
		return nil, resource.PrefixError(fmt.Sprintf("rotate the key of disk %s on server %s", req.GetDisk(), req.GetName()), err)
	}
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		stored, err := diskkeys.Get(ctx, s.Env, st, d.serverID, d.volume)
		if err != nil {
			return err
		}
		if stored.Newest() != key.Newest() {
			return resource.Errorf(resource.ReasonBusy, "another rotation of the key of disk %s has started", req.GetDisk())
		}
		return diskkeys.Put(ctx, s.Env, st, txn, d.serverID, d.volume, key.Newest())
	})
	return &argonv1.RotateDiskKeyResponse{RecoveryKey: string(key.Newest())}, err
}

// beginRotation stores a new passphrase in front of the current one, unless an interrupted rotation has done so.
// If a valid recovery key is given, the current one may be lost.
func (d encryptedDisk) beginRotation(ctx context.Context, recovery luks.Key) (key luks.Key, err error) {
	err = d.env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		key, err = diskkeys.Get(ctx, d.env, st, d.serverID, d.volume)
		if err != nil && (recovery.Newest() == "" || d.ownedElsewhere(st)) {
			return err
		}
		if key == key.Newest() {
			key = luks.NewKey().Or(key)
		}
		key = key.Or(recovery)
		return diskkeys.Put(ctx, d.env, st, txn, d.serverID, d.volume, key)
	})
	return key, err
}

// checkKey returns an error if a key has passphrases, and none of them unlocks the disk.
func (d encryptedDisk) checkKey(ctx context.Context, key luks.Key) (err error) {
	for _, passphrase := range key.Passphrases() {
		if err = d.rekey(ctx, luks.Key(passphrase)); err == nil { // With one passphrase, this changes nothing.
			break
		}
	}
	return err
}

func (d encryptedDisk) rekey(ctx context.Context, key luks.Key) error {
	call := diskkeys.Service{}.RekeyDisk
	if d.serverID != d.env.ServerID {
		peer, err := d.env.Peers.Peer(d.serverID)
		if err != nil {
			return err
		}
		call = peer.RekeyDisk
	}
	_, err := call(ctx, &peerv1.RekeyDiskRequest{KeyId: string(d.volume), Key: string(key)})
	return err
}

// keyForAdoption returns the key with which the server may unlock a disk that it has found.
func (d encryptedDisk) keyForAdoption(ctx context.Context, st *catalog.State, recoveryKey string) (luks.Key, error) {
	if record.Confined(st.Servers.Get(d.serverID)) && d.ownedElsewhere(st) { // It could name any UUID.
		return "", resource.Errorf(resource.ReasonNotAllowed,
			"the disk is encrypted for another server: add it to a server with the vote role")
	}
	if recoveryKey != "" {
		return luks.Key(recoveryKey), nil
	}
	key, err := diskkeys.Get(ctx, d.env, st, diskkeys.Owner(st, d.volume), d.volume)
	if err != nil {
		return "", resource.PrefixError("the encrypted disk needs its recovery key, and is left unchanged", err)
	}
	return key, nil
}

// storeKey stores a key that is new, or that is known to unlock the disk.
func (d encryptedDisk) storeKey(ctx context.Context, key luks.Key) error {
	return d.env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		return diskkeys.Put(ctx, d.env, st, txn, d.serverID, d.volume, key)
	})
}
