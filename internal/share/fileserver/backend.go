package fileserver

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/share"
)

const (
	cephPlugin   = "libfsalceph.so"
	cephConfPath = "/etc/ceph.conf"
)

// backend is the file system that Ganesha exports.
type backend struct {
	// These are parts of Ganesha's configuration: top-level blocks, and the settings for the MDCACHE
	// and EXPORT blocks.
	blocks, cache, export string
	measure               func() (share.Usage, error)
}

// CephAvailable reports whether NFS-Ganesha's Ceph backend is installed on this host.
func CephAvailable() bool {
	dir := pluginDir()
	_, err := os.Stat(path.Join(dir, cephPlugin))
	return dir != "" && err == nil
}

// openBackend prepares the share's subvolume for export if it has one, and otherwise its volume.
func openBackend() (backend, error) {
	data, err := os.ReadFile(share.CephAccessPath)
	if errors.Is(err, os.ErrNotExist) {
		return volumeBackend(), prepareVolume(share.VolumeDir)
	}
	var access share.CephAccess
	if err == nil {
		err = json.Unmarshal(data, &access)
	}
	if err != nil {
		return backend{}, fmt.Errorf("read the Ceph credentials: %w", err)
	}
	return cephBackend(&access)
}

func volumeBackend() backend {
	return backend{
		export:  fmt.Sprintf("Path = %q; FSAL { Name = VFS; }", path.Join(share.VolumeDir, exportDir)),
		measure: func() (share.Usage, error) { return measure(share.VolumeDir) },
	}
}

// cephBackend exports a subvolume. It disables Ganesha's caches, because other clients change the
// files. The cache of Ceph's client library is coherent.
func cephBackend(a *share.CephAccess) (backend, error) {
	plugin, err := os.ReadFile(path.Join(pluginDir(), cephPlugin))
	if err := errors.Join(err, os.WriteFile(cephConfPath, a.ClientConf(), 0o600)); err != nil {
		return backend{}, fmt.Errorf("prepare NFS-Ganesha's Ceph backend: %w", err)
	}
	fsal := fmt.Sprintf("Name = CEPH; User_Id = %q; Filesystem = %q;", a.User, a.FileSystem)
	// Versions that have this option would otherwise mount the root, which the key does not allow.
	if bytes.Contains(plugin, []byte("cmount_path")) {
		fsal += fmt.Sprintf(" cmount_path = %q;", a.Path)
	}
	return backend{
		blocks: fmt.Sprintf("CEPH { Ceph_Conf = %q; }\n", cephConfPath), cache: "Dir_Chunk = 0;",
		export:  fmt.Sprintf("Path = %q; Attr_Expiration_Time = 0; FSAL { %s }", a.Path, fsal),
		measure: measureSubvolume,
	}, nil
}

// measureSubvolume reads the recursive statistics that the metadata server keeps.
func measureSubvolume() (u share.Usage, err error) {
	for name, to := range map[string]*uint64{
		"ceph.dir.rbytes": &u.UsedBytes, "ceph.quota.max_bytes": &u.TotalBytes, "ceph.dir.rentries": &u.Files,
	} {
		var value [32]byte
		n, err := unix.Getxattr(share.SubvolumeDir, name, value[:])
		if err == nil {
			*to, err = strconv.ParseUint(string(value[:n]), 10, 64)
		}
		if err != nil {
			return u, fmt.Errorf("read %s: %w", name, err)
		}
	}
	return u, nil
}
