// Package initconfig says what a machine of a program runs.
//
// What lives here: the order's form, on the machine's disk as its image gives it and in the first
// boot's user data as its user does. What must not: carrying it out (guestinit).
package initconfig

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Order is what is run, and how.
type Order struct {
	// Command is what is run, and Arguments what it is told.
	Command   []string `json:"command,omitempty"`
	Arguments []string `json:"arguments,omitempty"`
	// Env are NAME=VALUE.
	Env []string `json:"env,omitempty"`
	// User is a name or a number, perhaps with a group: USER:GROUP. Empty: root.
	User    string `json:"user,omitempty"`
	WorkDir string `json:"work_dir,omitempty"`
	// StopSignal is what it is asked to end by; empty: SIGTERM.
	StopSignal string `json:"stop_signal,omitempty"`
	// Mounts are where the machine's disks are, those behind the first one.
	Mounts []Mount `json:"mounts,omitempty"`
	// Files are such that lie on no disk.
	Files []File `json:"files,omitempty"`
}

// Mount is where a disk is.
type Mount struct {
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// FileSystem is what a blank one gets: ext4 or xfs; empty: ext4.
	FileSystem string `json:"file_system,omitempty"`
}

// File is one that only the program's user reads.
type File struct {
	Path string `json:"path"`
	Data []byte `json:"data"`
}

// Where the machine's initial file system has what it needs: drivers in the order in which they are
// loaded, those of XFS apart, and packed file systems (emptyfs), each called as large as it is, in a
// directory for each kind.
const (
	Drivers    = "drivers"
	XFSDrivers = "xfs"
	EmptyFiles = "empty"
)

// defaultPath is where programs are looked for if nobody says.
const defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// With is the order of an image with what a user says in its place. Arguments take the place of
// the image's, and a command that of all the image runs.
func (o Order) With(user Order) Order {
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
	o.Env = variables([]string{defaultPath}, o.Env, user.Env)
	return o
}

// variables keeps the last value of each.
func variables(lists ...[]string) []string {
	var all []string
	for _, v := range slices.Concat(lists...) {
		name, _, _ := strings.Cut(v, "=")
		all = slices.DeleteFunc(all, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		all = append(all, v)
	}
	return all
}

// mark begins user data that is an order. cloud-init leaves such data alone.
const mark = "#argon-program\n"

// UserData is the order as the first boot has it.
func (o Order) UserData() ([]byte, error) {
	data, err := json.Marshal(o)
	return append([]byte(mark), data...), err
}

// FromUserData reads it. Data that is none gives an order that changes nothing.
func FromUserData(data []byte) (o Order, err error) {
	text, ok := bytes.CutPrefix(data, []byte(mark))
	if !ok {
		return o, nil
	}
	if err := json.Unmarshal(text, &o); err != nil {
		return o, fmt.Errorf("reading what the machine is to run: %w", err)
	}
	return o, nil
}

// Args are the program and its arguments.
func (o Order) Args() ([]string, error) {
	args := slices.Concat(o.Command, o.Arguments)
	if len(args) == 0 {
		return nil, errors.New("the image does not say what to run: say it behind --")
	}
	return args, nil
}
