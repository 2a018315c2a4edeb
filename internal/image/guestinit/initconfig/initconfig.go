// Package initconfig defines the configuration of a machine that runs an app.
//
// The image's configuration is stored on the machine's disk, and the user's overrides arrive as
// cloud-init user data. Package guestinit applies the configuration.
package initconfig

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
)

// Config describes how to run the app.
type Config struct {
	// Command is the entry point, and Arguments are appended to it.
	Command   []string `json:"command,omitempty"`
	Arguments []string `json:"arguments,omitempty"`
	// Env holds environment variables as NAME=VALUE.
	Env []string `json:"env,omitempty"`
	// User is a name or ID with an optional group, as USER:GROUP. It defaults to root.
	User    string `json:"user,omitempty"`
	WorkDir string `json:"work_dir,omitempty"`
	// StopSignal is the signal that asks the app to stop. It defaults to SIGTERM.
	StopSignal string `json:"stop_signal,omitempty"`
	// Mounts lists the mount points of the disks after the boot disk, in order.
	Mounts []Mount `json:"mounts,omitempty"`
	// Files lists files that are kept in memory only.
	Files []File `json:"files,omitempty"`
}

// Mount describes where a disk is mounted.
type Mount struct {
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// FileSystem is the type that a blank disk is formatted with: ext4 (the default) or xfs.
	FileSystem string `json:"file_system,omitempty"`
	// NoCopy keeps an empty volume from being seeded with the image's files.
	NoCopy bool `json:"no_copy,omitempty"`
	// SubPath is the directory of the volume to mount. Empty means its root.
	SubPath string `json:"sub_path,omitempty"`
}

// File is a file that is kept in memory, such as a secret.
type File struct {
	Path string `json:"path"`
	Data []byte `json:"data"`
	// Mode holds the permission bits. Zero means that only the owner can read the file.
	Mode fs.FileMode `json:"mode,omitempty"`
	// UID and GID own the file. They default to the IDs of the app's user.
	UID *uint32 `json:"uid,omitempty"`
	GID *uint32 `json:"gid,omitempty"`
}

// These constants name directories in the initramfs. The Drivers directory holds kernel modules in
// load order, and XFSDrivers holds the modules that XFS needs. EmptyFilesystems has one
// subdirectory per file system type. Each subdirectory holds compressed empty file systems (see
// package emptyfs), named by their size.
const (
	Drivers          = "drivers"
	XFSDrivers       = "xfs"
	EmptyFilesystems = "empty"
)

// defaultPath is the PATH used if neither the image nor the user sets one.
const defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// With returns the image's configuration with the user's overrides applied. The user's arguments
// replace the image's arguments, and the user's command replaces both command and arguments.
func (o Config) With(user Config) Config {
	if slices.Equal(user.Command, []string{""}) { // removes only the image's entrypoint
		o.Command, user.Command = nil, nil
	}
	switch {
	case len(user.Command) > 0:
		o.Command, o.Arguments = user.Command, user.Arguments
	case len(user.Arguments) > 0:
		o.Arguments = user.Arguments
	}
	o.User = cmp.Or(user.User, o.User)
	o.WorkDir = cmp.Or(user.WorkDir, o.WorkDir)
	o.StopSignal = cmp.Or(user.StopSignal, o.StopSignal)
	o.Mounts, o.Files = user.Mounts, user.Files
	o.Env = mergeEnv([]string{defaultPath}, o.Env, user.Env)
	return o
}

// mergeEnv merges lists of environment variables, keeping the last value of each.
func mergeEnv(lists ...[]string) []string {
	var all []string
	for _, v := range slices.Concat(lists...) {
		name, _, _ := strings.Cut(v, "=")
		all = slices.DeleteFunc(all, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		all = append(all, v)
	}
	return all
}

// userDataHeader is the first line of cloud-init user data that holds a Config. cloud-init itself
// ignores user data that starts with this line.
const userDataHeader = "#argon-program\n"

// UserData encodes the configuration as cloud-init user data.
func (o Config) UserData() ([]byte, error) {
	data, err := json.Marshal(o)
	return append([]byte(userDataHeader), data...), err
}

// FromUserData decodes the output of UserData. Any other user data yields an empty Config.
func FromUserData(data []byte) (o Config, err error) {
	text, ok := bytes.CutPrefix(data, []byte(userDataHeader))
	if !ok {
		return o, nil
	}
	if err := json.Unmarshal(text, &o); err != nil {
		return o, fmt.Errorf("parse app configuration: %w", err)
	}
	return o, nil
}

// Args returns the executable and its arguments.
func (o Config) Args() ([]string, error) {
	args := slices.Concat(o.Command, o.Arguments)
	if len(args) == 0 {
		return nil, errors.New("the image specifies no command: pass one after --")
	}
	return args, nil
}
