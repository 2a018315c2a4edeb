// Package tmpfs parses Docker's notation for tmpfs mounts, which the CLI and Compose files share.
// Mounting belongs in package setup.
package tmpfs

import (
	"errors"
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/bytesize"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// Parse parses PATH[:OPTION,...].
func Parse(text string) (*argonv1.TmpfsMount, error) {
	at, options, _ := strings.Cut(text, ":")
	if strings.Contains(at, ",") {
		return nil, errors.New("want a colon between the path and the options")
	}
	t := &argonv1.TmpfsMount{Path: at}
	for option := range strings.SplitSeq(options, ",") {
		if err := setOption(t, option); err != nil {
			return nil, err
		}
	}
	return t, nil
}

func setOption(t *argonv1.TmpfsMount, option string) (err error) {
	switch name, value, _ := strings.Cut(option, "="); {
	case option == "", option == "nosuid", option == "nodev": // always in effect
	case option == "ro", option == "rw":
		t.ReadOnly = option == "ro"
	case option == "exec", option == "noexec":
		t.Exec = option == "exec"
	case name == "size":
		t.SizeBytes, err = bytesize.Parse(value)
	case name == "mode" && value != "":
		t.Mode = value
	case name == "uid":
		t.Uid, err = runopts.ParseID(value)
	case name == "gid":
		t.Gid, err = runopts.ParseID(value)
	default:
		err = fmt.Errorf("unsupported option %q (want size=SIZE, mode=OCTAL, uid=N, gid=N, exec or ro)", option)
	}
	return err
}
